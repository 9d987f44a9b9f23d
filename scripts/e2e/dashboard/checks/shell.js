// Navigation and polling. These checks run last, because they stop the broker busy.
'use strict'
const assert = require('node:assert/strict')
const { busy, POLL, open, audit, waitForText } = require('../lib.js')

const { BROKER_PID } = process.env
const rows = (page) => page.locator('section[aria-labelledby=topics] tbody tr')

module.exports = {
  async 'a hidden tab stops polling, and a stopped broker is reported'(browser) {
    const page = await open(browser, `${busy}/#/topics`)
    await rows(page).first().waitFor()
    let requests = 0
    page.on('request', (r) => { if (/wayside\/access/.test(r.url())) requests++ }) // the first request of each poll
    const hide = (hidden) => page.evaluate((value) => {
      Object.defineProperty(document, 'hidden', { value, configurable: true })
      document.dispatchEvent(new Event('visibilitychange'))
    }, hidden)
    await hide(true)
    await page.waitForTimeout(500) // let requests in flight finish
    requests = 0
    await page.waitForTimeout(POLL + 500)
    assert.equal(requests, 0, 'a hidden page sent requests')
    await Promise.all([page.waitForRequest(/access/), hide(false)])
    process.kill(Number(BROKER_PID))
    await page.getByRole('heading', { name: 'Broker unreachable' }).waitFor()
    await waitForText(page, 'The data below is from')
    assert.equal(await rows(page).count(), 20, 'the last data must remain visible')
    await audit(page, 'unreachable-desktop-light')
    await page.context().close()
  }
}
