// The driver for MQTT.js in the browser that BROWSER names.
/* global mqtt, carryOut -- the scripts that main adds to the page define them */
'use strict'
const path = require('node:path')
const { chromium } = require('playwright-core')
const { serve, portable } = require('./common')

const ORIGIN = 'http://localhost:1880' // pageOrigin in the tests; the request is intercepted, so nothing listens there

async function main() {
  // The test certificates are self-signed. An intercepted page counts as public, and would need the user's permission
  // to connect to loopback.
  const args = [
    '--disable-background-networking',
    '--ignore-certificate-errors',
    '--disable-features=LocalNetworkAccessChecks',
  ]

  const browser = await chromium.launch({ executablePath: process.env.BROWSER, args })
  const page = await browser.newPage()
  page.on('pageerror', (e) => console.error(e))
  await page.route(`${ORIGIN}/`, (route) => route.fulfill({ contentType: 'text/html', body: '<title>MQTT</title>' }))
  await page.goto(ORIGIN)
  await page.addScriptTag({ path: path.join(path.dirname(require.resolve('mqtt/package.json')), 'dist/mqtt.min.js') })
  await page.addScriptTag({ content: Object.values(portable).join('\n') })
  // The bundle does not export its Buffer class, but creates the packets of a client with it.
  await page.evaluate(
    () =>
      new Promise((resolve) => {
        const stream = {
          pipe() {},
          on() {},
          setMaxListeners() {},
          write: (data) => resolve(void (window.Buffer ??= data.constructor)),
        }

        new mqtt.MqttClient(() => stream, { reconnectPeriod: 0, connectTimeout: 2 ** 30 })
      }),
  )

  const reporters = []
  await page.exposeFunction('report', (n, event) => reporters[n](event))
  serve(
    async (r, report) => {
      const n = reporters.push(report) - 1
      const disconnect = await page.evaluateHandle(([n, r]) => carryOut(mqtt, r, (event) => report(n, event)), [n, r])
      return () => disconnect.evaluate((f) => f())
    },
    () => browser.close(),
  )
}

main()
