// The Clients page.
'use strict'
const assert = require('node:assert/strict')
const { guarded, HTML, open, auditBoth, navigate, press, signIn, waitForHeading, waitForText } = require('../lib.js')
const mqtt = require('../mqtt.js')

const { MQTT_PORT, OPS, PUMP } = process.env

const publish = (topic, token, agent) =>
  fetch(`${guarded}/publish/${topic}`, {
    method: 'POST',
    body: '1',
    headers: { Authorization: `Bearer ${token}`, 'User-Agent': agent },
  })

module.exports = {
  async 'clients and refusals with hostile names are shown as text, and a client can be disconnected'(browser) {
    const connect = (id, filter) => mqtt.connect(MQTT_PORT, id, OPS, filter, { clean: true })
    const hostile = await Promise.all(
      [HTML, '\u202egnp.exe', 'W'.repeat(60000)].map((id) => connect(id, `${HTML}/${'f'.repeat(5000)}`)),
    )

    await publish('secret', PUMP, HTML)
    await publish('flow?unknown=1', PUMP, 'ESP32HTTPClient')

    const plugs = await Promise.all(Array.from({ length: 24 }, (_, i) => connect(`socket-${i}`, `cmnd/socket-${i}/#`)))
    for (const id of ['a', 'b', HTML, OPS, 'boiler', 'boiler']) {
      await mqtt.refused(MQTT_PORT, id, `${PUMP}x`)
    }

    const page = await open(browser, `${guarded}/`)
    await signIn(page, OPS)
    await navigate(page, 'Clients')
    await waitForText(page, '1–25 of 28')

    const rows = page.locator('[aria-labelledby=connections] tbody tr')
    const refusals = page.locator('.refusals li')
    await rows.locator('strong').getByText(HTML.slice(0, 50)).waitFor()
    await refusals.filter({ hasText: 'boiler' }).getByText('2 times since').waitFor()
    await press(page, 'Show all')
    await refusals.getByText('Role pump is not authorized to publish to persistent://public/default/secret').waitFor()
    assert.equal(await page.locator('main img, main script').count(), 0)
    assert(!(await page.locator('main').innerText()).includes('eyJ'), 'a token is shown')
    await press(page, 'Next')
    await waitForText(page, '26–28 of 28')
    await rows.getByText('Last error').waitFor()
    await press(page, 'HTTP')
    await waitForText(page, /^1 client$/)
    await press(page, 'All')
    await Promise.all(plugs.map((plug) => plug.disconnect()))
    await waitForText(page, /^4 clients$/)
    await auditBoth(page, 'clients')

    await page.getByLabel('Search clients and refusals').fill('gnp.exe')
    await waitForText(page, /^1 client$/)
    await rows.getByRole('button').click()
    await press(page.getByRole('dialog'), 'Cancel')
    await rows.getByRole('button').click()
    await press(page.getByRole('dialog'), 'Disconnect')
    await hostile[1].closed
    await waitForText(page, 'No connected client matches')
    await Promise.all([hostile[0].disconnect(), hostile[2].disconnect()])

    await page.getByRole('link', { name: 'Sessions and queues' }).click()
    await waitForHeading(page, 'MQTT')
    await navigate(page, 'Clients')
    await page.getByRole('button', { name: 'Sign out' }).click()
    await signIn(page, PUMP)
    await waitForText(page, 'Permission denied')
    await page.context().close()
  },
}
