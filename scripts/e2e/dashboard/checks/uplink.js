// The actions of the Uplink and System pages, on a broker that forwards to another one through a proxy.
'use strict'
const assert = require('node:assert/strict')
const { freePort, proxy, serve, until } = require('../broker.js')
const { HTML, open, audit, auditBoth, waitForText, waitForHeading, press, navigate } = require('../lib.js')

const hostile = '<img src=x onerror=alert(1)>\u202e'

module.exports = {
  async 'routes that share a queue have one row, and pause together'(browser) {
    const edge = await serve({
      listen: { mqtt: `127.0.0.1:${await freePort()}` },
      uplink: {
        url: 'pulsar://127.0.0.1:1',
        routes: ['home', 'tele'].map((name) => ({ name, mqtt: `${name}/#`, to: 'readings' })),
      },
    })

    const page = await open(browser, `${edge.url}/#/uplink`)
    const routes = page.getByRole('region', { name: 'Routes', exact: true })
    await waitForText(page, '2 routes share this queue')
    assert.match(await routes.getByRole('rowheader').first().innerText(), /home\/#.*tele\/#/)

    await press(routes, 'Pause route home')
    await page.getByRole('button', { name: 'Resume all' }).waitFor()
    assert.equal(await routes.getByRole('button').count(), 1)
    await page.context().close()
    await edge.stop()
  },

  async 'pause, resume, retry, dead letters, orphaned routes and incidents'(browser) {
    const cloud = await serve({})
    const link = await proxy(cloud.port)
    const sensors = { name: 'sensors', from: 'in-*' }
    const config = (...routes) => ({
      uplink: { url: link.url, data_cap: { monthly: '500MB' }, routes, downlinks: [{ from: 'commands' }] },
    })

    const edge = await serve(config(sensors, { name: 'retired', from: 'old' }))
    const uplink = (what, condition) => until(what, async () => condition(await edge.uplink()))
    const deadLetters = async () => (await edge.request('GET', 'wayside/uplink/dlq?n=100')).messages.length
    const maxSize = 'persistent/public/default/in-camera/maxMessageSize'

    await cloud.request('PUT', 'persistent/public/default/in-camera')
    await cloud.request('POST', maxSize, 1000)
    for (let i = 0; i < 4; i++) {
      await edge.publish('in-camera', HTML.repeat(100))
    }

    await edge.publish(`in-${hostile}`, '1')
    await uplink('the dead letters', (up) => up.deadLetters === 4 && up.backlog === 0)

    const page = await open(browser, `${edge.url}/#/uplink`)
    const dialog = page.getByRole('dialog')
    await press(page, 'Pause route retired')
    await page.getByRole('button', { name: 'Resume route retired' }).waitFor()
    for (let i = 0; i < 3; i++) {
      await edge.publish('old', 'kept')
    }

    await uplink('the backlog of the paused route', (up) => up.backlog === 3)
    await edge.reload(config(sensors))
    await page.getByRole('region', { name: 'Orphaned routes' }).getByRole('cell', { name: /^3\b/ }).waitFor()
    await page.getByRole('region', { name: 'Downlinks' }).getByText('public/default/commands').waitFor()
    await waitForText(page, '<img src=x onerror=alert(1)>')
    assert.equal(await page.locator('main img, main script').count(), 0)
    await auditBoth(page, 'uplink')

    await press(page, 'Discard the backlog of retired')
    await dialog.getByText('still has 3 messages').waitFor()
    await audit(page, 'confirm-desktop-light')
    await page.keyboard.press('Enter') // Cancel has the focus
    await dialog.waitFor({ state: 'hidden' })
    assert.equal((await edge.uplink()).orphanedRoutes.length, 1)
    await press(page, 'Discard the backlog of retired')
    await press(dialog, 'Discard 3 messages')
    await uplink('the orphaned route to go', (up) => !up.orphanedRoutes)

    const first = (action) =>
      page
        .getByRole('button', { name: `${action} dead letter` })
        .first()
        .click()

    await first('Retry')
    await waitForText(page, 'is kept:')
    await cloud.request('DELETE', maxSize)
    await first('Retry')
    await waitForText(page, 'Resent 1 message.')
    await page.getByRole('button', { name: 'Drop these 3' }).waitFor()
    await first('Drop')
    await press(dialog, 'Drop 1 message')
    await press(page, 'Drop these 2')
    await page.keyboard.press('Escape')
    assert.equal(await deadLetters(), 2)
    await press(page, 'Drop these 2')
    await press(dialog, 'Drop 2 messages')
    await waitForText(page, 'Dropped 2 messages.')
    assert.equal(await deadLetters(), 0)

    await press(page, 'Pause all')
    await uplink('the pause', (up) => up.state === 'paused')
    await press(page, 'Resume all')
    await uplink('the end of the pause', (up) => up.state !== 'paused')
    await press(page, 'Pause route sensors')
    await press(page, 'Resume route sensors')
    await waitForText(page, 'Resumed route sensors.')

    link.cut()
    await edge.publish('in-camera', 'during the outage')
    await page.getByRole('region', { name: 'Link', exact: true }).getByText('Offline', { exact: true }).waitFor()
    await link.restore()
    await press(page, 'Retry now')
    await waitForText(page, 'Retrying now.')
    await uplink('the drain', (up) => up.backlog === 0 && ['idle', 'connected'].includes(up.state))

    await navigate(page, 'System')
    await waitForHeading(page, 'System')
    await page.getByRole('button', { name: /^Acknowledge \d/ }).click()
    await press(dialog, 'Acknowledge')
    await page.getByRole('link', { name: 'Healthy' }).waitFor()
    await page.context().close()
    await Promise.all([edge.stop(), cloud.stop()])
  },
}
