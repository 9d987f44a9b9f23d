// A broker whose disk is full.
'use strict'
const { small, PHONE, open, audit, waitForText, navigate } = require('../lib.js')

module.exports = {
  async 'a full disk'(browser) {
    const topic = `${small}/admin/v2/persistent/public/default/camera`
    await fetch(`${topic}/subscription/away`, { method: 'PUT' })
    const picture = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ payload: 'x'.repeat(100000) }) }
    let sent = 0
    const filling = setInterval(() => sent++ < 3000 && fetch(`${topic}/wayside/messages`, picture).then((r) => r.text()), 25).unref()
    const page = await open(browser, small)
    await page.getByRole('heading', { name: 'Publishes are rejected', level: 1 }).waitFor()
    await page.getByRole('region', { name: 'Buffer', exact: true }).getByText('Full', { exact: true }).waitFor()
    await waitForText(page, /Free disk space|raise storage.quota/)
    await audit(page, 'full-desktop-light')
    await page.emulateMedia({ colorScheme: 'dark' })
    await page.setViewportSize(PHONE)
    await audit(page, 'full-phone-dark')
    await navigate(page, 'Topics')
    await page.getByRole('link', { name: 'camera' }).first().click()
    await page.getByLabel('Text').fill('one more '.repeat(12000))
    await page.getByRole('button', { name: 'Publish' }).click()
    await page.locator('[role=status].failed').waitFor()
    await audit(page, 'refused-phone-dark')
    clearInterval(filling)
    await page.context().close()
  }
}
