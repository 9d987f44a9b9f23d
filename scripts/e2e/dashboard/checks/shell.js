// Navigation and polling. These checks run last, because they stop the broker busy.
'use strict'
const assert = require('node:assert/strict')
const { until } = require('../broker.js')
const { busy, POLL, open, audit, waitForText } = require('../lib.js')

const { BROKER_PID } = process.env
const rows = (page) => page.locator('section[aria-labelledby=topics] tbody tr')

module.exports = {
  async 'a hidden tab stops polling, and a stopped broker is reported'(browser) {
    const page = await open(browser, `${busy}/#/topics`)
    await rows(page).first().waitFor()
    await page.evaluate(() => {
      // the page counts, because the browser may report an earlier request late
      const send = fetch
      window.hiddenPolls = 0
      window.fetch = (path, options) => {
        if (document.hidden && path.includes('wayside/access')) {
          window.hiddenPolls++ // the first request of each poll
        }

        return send(path, options)
      }
    })

    const hide = (hidden) =>
      page.evaluate((value) => {
        Object.defineProperty(document, 'hidden', { value, configurable: true })
        document.dispatchEvent(new Event('visibilitychange'))
      }, hidden)

    await hide(true)
    await page.waitForTimeout(POLL + 1000)
    assert.equal(await page.evaluate(() => window.hiddenPolls), 0, 'a hidden page sent requests')
    // The page stays hidden during the shutdown, because an error response would replace its data.
    process.kill(Number(BROKER_PID))
    await until('the broker to stop', () =>
      fetch(`${busy}/readyz`).then(
        () => false,
        () => true,
      ),
    )
    await hide(false)
    await page.getByRole('heading', { name: 'Broker unreachable' }).waitFor()
    await waitForText(page, 'The data below is from')
    assert.equal(await rows(page).count(), 20, 'the last data must remain visible')
    await audit(page, 'unreachable-desktop-light')
    await page.context().close()
  },
}
