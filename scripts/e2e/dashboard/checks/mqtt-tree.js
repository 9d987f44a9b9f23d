// The MQTT topic tree.
'use strict'
const assert = require('node:assert/strict')
const { freePort, serve, until } = require('../broker.js')
const { HTML, open, auditBoth, press, waitForText } = require('../lib.js')
const mqtt = require('../mqtt.js')

const row = (page, name) => page.locator(`tr[data-name=${JSON.stringify(`topic ${name}`)}]`)
const names = (page) =>
  page.locator('.tree tbody tr').evaluateAll((rows) =>
    rows
      .map((r) => r.dataset.name)
      .filter((id) => id.startsWith('topic '))
      .map((id) => id.slice(6)),
  )

const focused = (page) => page.evaluate(() => document.activeElement.dataset.name)

async function expectNames(page, want) {
  await until('the rows', async () => JSON.stringify(await names(page)) === JSON.stringify(want)).catch(() => {})
  assert.deepEqual(await names(page), want)
}

// start runs a broker that forwards home/# to an unreachable cloud, and does not store camera/#.
async function start() {
  const port = await freePort()
  const broker = await serve({
    listen: { mqtt: `127.0.0.1:${port}` },
    mqtt: {
      mappings: [
        { filter: 'home/#', topic: 'home' },
        { filter: 'camera/#', topic: 'camera', store_qos0: false },
      ],
    },
    uplink: { url: 'pulsar://127.0.0.1:1', routes: [{ from: 'home' }] },
  })

  return { broker, publish: (...messages) => mqtt.publish(port, messages) }
}

module.exports = {
  async 'a small tree is open at once, works by keyboard, and keeps retained topics across a restart'(browser) {
    const { broker, publish } = await start()
    await publish(
      ['home/boiler/temperature', '61.5'],
      ['home/boiler', 'online', true],
      ['home/boiler 2/mode', 'eco'],
      ['camera/door', Buffer.alloc(60000)],
    )

    const page = await open(browser, broker.url)
    await page.getByRole('link', { name: '4 MQTT topics' }).click()
    await expectNames(page, ['camera/door', 'home', 'home/boiler', 'home/boiler/temperature', 'home/boiler 2/mode'])
    assert.match(await row(page, 'home/boiler').innerText(), /online\s+retained.*To cloud/s)
    assert.match(await row(page, 'camera/door').innerText(), /binary, 58.6 KiB.*Not stored/s)

    await page.getByLabel('Search').focus()
    for (const [key, want] of [
      ['Tab', 'camera/door'],
      ['End', 'home/boiler 2/mode'],
      ['ArrowLeft', 'home'],
      ['ArrowRight', 'home/boiler'],
      ['ArrowDown', 'home/boiler/temperature'],
      ['Enter', 'home/boiler/temperature'],
    ]) {
      await page.keyboard.press(key)
      assert.equal(await focused(page), `topic ${want}`, `after ${key}`)
    }

    await page.getByRole('region', { name: 'home/boiler/temperature' }).getByRole('link', { name: 'home' }).waitFor()
    await broker.request('POST', 'persistent/public/default/home/wayside/messages', {
      key: 'home/boiler/temperature',
      payload: '62.5',
    })
    await row(page, 'home/boiler/temperature').getByRole('gridcell', { name: /62\.5/ }).waitFor()
    await auditBoth(page, 'mqtt-tree')
    await row(page, 'home/boiler/temperature').focus() // the sensor has replaced the tree on the phone
    for (let i = 0; i < 2; i++) {
      await page.keyboard.press('ArrowLeft')
    }

    await expectNames(page, ['camera/door', 'home', 'home/boiler', 'home/boiler 2/mode'])

    await broker.restart()
    await page.reload()
    await expectNames(page, ['home/boiler'])
    assert.match(await row(page, 'home/boiler').innerText(), /online\s+retained\s+–\s*before the start/)
    await page.context().close()
    await broker.stop()
  },

  async '10,000 MQTT topics are paged and searched, and an update keeps expansion, focus and scroll'(browser) {
    const { broker, publish } = await start()
    const device = (i) => `tele/device-${i}`
    await publish(...Array.from({ length: 9999 }, (_, i) => [`${device(i)}/SENSOR`, `{"n":${i}}`]), [
      'home/boiler/temperature',
      '61.5',
    ])

    const page = await open(browser, `${broker.url}/#/topics`)
    await waitForText(page, '10,000 topics')
    await expectNames(page, ['home/boiler/temperature', 'tele'])
    await row(page, 'tele').click()
    await press(page.locator('.tree'), 'Next')
    await expectNames(page, [
      'home/boiler/temperature',
      'tele',
      ...Array.from({ length: 50 }, (_, i) => `${device(50 + i)}/SENSOR`),
    ])
    await row(page, `${device(80)}/SENSOR`)
      .getByRole('rowheader')
      .click()

    const top = async () => Math.round((await row(page, `${device(80)}/SENSOR`).boundingBox()).y)
    const before = await top()
    await publish(['attic', 'new'], [`${device(80)}/SENSOR`, 'changed'])
    await row(page, 'attic').waitFor()
    await row(page, `${device(80)}/SENSOR`)
      .getByRole('gridcell', { name: 'changed' })
      .waitFor()
    assert.equal(await focused(page), `topic ${device(80)}/SENSOR`)
    assert(Math.abs((await top()) - before) <= 1, 'the row has moved on the screen')
    await auditBoth(page, 'mqtt-tree-large')

    for (const [search, want] of [
      ['BOILER', ['home/boiler/temperature']],
      ['+/device-9998/#', [`${device(9998)}/SENSOR`]],
      ['a#b', []],
    ]) {
      await page.getByLabel('Search').fill(search)
      await expectNames(page, want)
    }

    await page.getByLabel('Search').fill('')
    await row(page, `${device(80)}/SENSOR`).waitFor()

    await publish(...Array.from({ length: 5000 }, (_, i) => [`flood/${i}/${'x'.repeat(900)}`, '1']))
    await waitForText(page, 'more topics than the broker can remember')
    await page.context().close()
    await broker.stop()
  },

  async 'hostile MQTT names and values are shown as text'(browser) {
    const { broker, publish } = await start()
    const deep = 'd/'.repeat(200) + 'end'
    const hostile = [
      HTML,
      '"\'\\ &%2F?=',
      '\u202egnp.exe',
      '..',
      '../..',
      '__proto__/constructor',
      '/',
      'a//b',
      'a/',
      'a/c',
      ' ',
      'null',
      '$private/x',
      'W'.repeat(1024),
      deep,
    ]

    const values = [
      HTML,
      '\u202eevil\u2066',
      '\u0085\r\n\tline',
      Buffer.from([0xff, 0, 1]),
      '',
      'V'.repeat(100000),
      `Z${'\u0301'.repeat(90)}`,
    ]

    await publish(...hostile.map((name, i) => [name, values[i % values.length], i % 2 === 1]), [
      'L'.repeat(65535),
      'long',
      true,
    ])

    const page = await open(browser, `${broker.url}/#/topics`)
    await waitForText(page, `${hostile.length} topics`)
    await waitForText(page, 'Names of more than 1,024 bytes are not shown')

    const shown = await names(page)
    assert.deepEqual(
      hostile.filter((name) => !shown.includes(name)),
      [],
    )
    for (const name of ['a//b', HTML, hostile[1], '$private/x', 'W'.repeat(1024)]) {
      await row(page, name).getByRole('rowheader').click()
      await page.getByRole('region', { name, exact: true }).getByRole('region', { name: 'Last value' }).waitFor()
    }

    const text = await page.locator('.tree').innerText()
    assert(text.includes('\\u202egnp.exe') && text.includes(HTML) && text.includes('empty level'), text)
    assert.doesNotMatch(text, /[\u202e\u2066\u0085]/)
    assert.equal(await page.locator('main img, main script').count(), 0)
    await auditBoth(page, 'mqtt-tree-hostile')
    for (const [search, want] of [
      ['"\'\\ &%2F?=', hostile[1]],
      ['__proto__', hostile[5]],
      ['/end', deep],
    ]) {
      await page.getByLabel('Search').fill(search)
      await expectNames(page, [want])
    }

    await page.context().close()
    await broker.stop()
  },
}
