// A healthy site with 30 devices, a rule and routes, on which one sensor stops and then the cloud.
'use strict'
const assert = require('node:assert/strict')
const { execFile } = require('node:child_process')
const { freePort, proxy, serve, temporaryDirectory, until } = require('../broker.js')
const { open, auditBoth, navigate, waitForHeading, waitForText } = require('../lib.js')
const mqtt = require('../mqtt.js')

const rooms = ['attic', 'bath', 'bedroom', 'boiler', 'cellar', 'garage', 'hall', 'kitchen', 'office', 'porch']
const stopped = 'home/garage/temperature'
const readings = (round) => [
  // The boiler is too hot at first, so the rule has regular results that then stop.
  ...rooms.map((room, i) => [
    `home/${room}/temperature`,
    room === 'boiler' && round < 13 ? '93.5' : (18 + i / 2 + (round % 5) / 10).toFixed(1),
  ]),
  ...Array.from({ length: 14 }, (_, i) => [
    `tele/plug-${i + 1}/SENSOR`,
    `{"Power":${40 * i + (round % 7)},"Voltage":230}`,
  ]),
  ...['desk', 'dryer', 'fridge', 'oven', 'pump', 'washer'].flatMap((name) => [
    [`shelly/${name}/power`, String(100 + (round % 9))],
    [`shelly/${name}/relay`, 'on', true],
  ]),
]

module.exports = {
  async 'a site with 30 devices shows every value, names its silent sensor, and buffers only in an outage'(browser) {
    const cloud = await serve({})
    const link = await proxy(cloud.port)
    const port = await freePort()
    const edge = await serve({
      edge: { id: 'gateway-7' },
      listen: { mqtt: `127.0.0.1:${port}` },
      expect: [
        { mqtt: stopped, every: '2s' },
        { mqtt: 'tele/+/SENSOR', every: '5m' },
      ],
      rules: [
        { name: 'too-hot', mqtt: 'home/+/temperature', where: 'value > 80', to: 'alarms' },
        { name: 'siren', mqtt: 'home/+/temperature', where: 'value > 80', to_mqtt: 'siren/heat' },
      ],
      uplink: {
        url: link.url,
        routes: [
          { name: 'home', mqtt: 'home/#', except: ['home/bath/#'], to: 'home' },
          { name: 'plugs', mqtt: 'tele/#', to: 'plugs' },
          { from: 'alarms' },
        ],
      },
    })

    // The command must not block this process, which runs the sensors and the proxy.
    const output = (...args) =>
      new Promise((resolve) => execFile(process.env.BINARY, args, (degraded, stdout) => resolve(stdout)))

    const wayside = (...args) => output(...args, '--admin', edge.url)
    const status = () => edge.request('GET', 'wayside/status')
    const panel = await mqtt.connect(port, 'panel', 'unused', 'unused', { clean: true })
    await panel.publish('panel/state', 'ready')

    let round = 0
    const sensors = setInterval(
      () =>
        mqtt.publish(
          port,
          readings(round++).filter(([name]) => name !== stopped || round < 18),
        ),
      1000,
    )

    let forecasts = 0
    await until('the sensor to be silent', async () => {
      const { forecast, topics } = await status()
      if (forecast.secondsUntilFull !== undefined) {
        forecasts++
      }

      return round > 18 && topics.silentKeys > 0
    })
    assert.equal(forecasts, 0, 'the buffer of a healthy site fills')
    assert.deepEqual(
      (await status()).topics.silent.map((k) => k.key),
      [stopped],
    )
    await until('an empty backlog', async () => (await status()).topics.backlogBytes === 0)

    const { topics } = await edge.request('GET', 'wayside/topics')
    assert.equal(
      (await status()).topics.subscriptions,
      topics.reduce((sum, t) => sum + t.subscriptions, 0),
    )
    assert.match(await wayside('status'), /home\/garage\/temperature has been silent for\s+\d+\s+seconds/)
    assert.match(await wayside('uplink', 'status'), /home\/# except home\/bath\/#/)
    assert.match(
      await output('doctor', '-c', edge.config, '--data', temporaryDirectory()),
      /forwarded to the cloud,\s+except\s+home\/bath\/#/,
    )

    const page = await open(browser, edge.url)
    const buffer = page.getByRole('region', { name: 'Buffer', exact: true })
    await waitForText(page, `${stopped} has been silent for`)
    assert.doesNotMatch(await buffer.innerText(), /Buffering|Full in/)
    await auditBoth(page, 'site-overview')

    await navigate(page, 'Topics')

    const row = (name) => page.locator(`tr[data-name="topic ${name}"]`)
    await row(stopped)
      .getByRole('gridcell', { name: /Silent/ })
      .waitFor()
    for (const [name] of readings(0)) {
      assert(await row(name).locator('td code').isVisible(), `${name} shows no value`)
    }

    assert.deepEqual(
      await page.locator('tr[data-name^="topic tele/"] th .name').allInnerTexts(),
      Array.from({ length: 14 }, (_, i) => `plug-${i + 1}/SENSOR`),
    )
    await auditBoth(page, 'site-topics')
    await row('home/hall/temperature').getByRole('rowheader').click()
    await page.getByRole('img', { name: /^value: \d+ values from 21/ }).waitFor()
    await auditBoth(page, 'site-plot')

    for (const [name, text] of [
      ['Clients', 'Last message'],
      ['Rules', 'where: value > 80'],
      ['Uplink', 'except home/bath/#'],
    ]) {
      await navigate(page, name)
      await waitForHeading(page, name)
      await waitForText(page, text)
      await auditBoth(page, `site-${name.toLowerCase()}`)
    }

    link.cut()
    await navigate(page, 'Overview')
    await buffer.getByText('Buffering').waitFor()
    await buffer.getByText('Full in').waitFor()
    assert.match(await wayside('topics', 'list'), /^mqtt +\S+ +\S+ +[1-9]\d* .* buffering /m)
    await auditBoth(page, 'site-outage')
    clearInterval(sensors)
    await panel.disconnect()
    await page.context().close()
    await until('the last readings', async () => (await status()).clients.total === 0)
    await Promise.all([edge.stop(), cloud.stop()])
  },
}
