// Records an outage and its drain, and takes a screenshot: node picture.js PULSAR_URL FILE
'use strict'
const { chromium } = require('playwright-core')
const { setTimeout: sleep } = require('node:timers/promises')
const { proxy, run, serve } = require('./broker.js')

const minutes = (n) => sleep(n * 60000)

async function record(cloud, file) {
  const link = await proxy(Number(cloud.port), cloud.hostname)
  const broker = await serve({
    edge: { id: 'gateway-7' },
    storage: { quota: '1GiB' },
    uplink: { url: link.url, routes: [{ name: 'sensors', from: '*', to: `public/default/picture-${Date.now()}-{topic}` }] }
  })
  console.log(`recording at ${broker.url}`)
  run('demo', '--url', `pulsar://127.0.0.1:${broker.port}`)
  await minutes(2)
  link.cut()
  await minutes(4)
  // The limit stands for a slow link, and makes the drain last long enough to be seen.
  const { backlogBytes } = await broker.uplink()
  await broker.request('POST', 'wayside/uplink/rate', { rate: Math.round(2 * backlogBytes / 240) })
  await link.restore()
  await broker.request('POST', 'wayside/uplink/retry', {})
  await minutes(3)

  const browser = await chromium.launch({ executablePath: process.env.BROWSER, chromiumSandbox: process.getuid() !== 0 })
  const page = await browser.newPage({ viewport: { width: 1200, height: 820 }, deviceScaleFactor: 1.5 })
  await page.goto(broker.url)
  await page.locator('canvas').first().waitFor()
  await page.screenshot({ path: file })
  await browser.close()
}

record(new URL(process.argv[2]), process.argv[3]).then(() => process.exit(0), (e) => {
  console.error(e)
  process.exit(1)
})
