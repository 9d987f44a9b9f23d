// A broker whose disk is full.
'use strict'
const assert = require('node:assert/strict')
const { setTimeout: sleep } = require('node:timers/promises')
const { small, PHONE, open, audit, waitForText, navigate } = require('../lib.js')

module.exports = {
  async 'a full disk'(browser) {
    const topic = `${small}/admin/v2/persistent/public/default/camera`
    await fetch(`${topic}/subscription/away`, { method: 'PUT' })

    const picture = {
      method: 'POST',
      headers: { 'Content-Type': 'application/json' },
      body: JSON.stringify({ payload: 'x'.repeat(100000) }),
    }

    const publish = async () => {
      const response = await fetch(`${topic}/wayside/messages`, picture)
      await response.text()
      return response.ok
    }

    for (let sent = 0; await publish(); sent++) {
      assert(sent < 1000, 'the disk does not fill')
    }

    // The broker reports a full disk only while it keeps rejecting messages.
    let done = false
    const filling = (async () => {
      for (let i = 0; !done && i < 3000; i++) {
        if (!(await publish())) {
          await sleep(200, null, { ref: false })
        }
      }
    })()

    const page = await open(browser, small)
    await page.getByRole('heading', { name: 'Publishes are rejected', level: 1 }).waitFor()
    await page.getByRole('region', { name: 'Buffer', exact: true }).getByText('Full', { exact: true }).waitFor()
    await waitForText(page, /free disk space|raise storage\.(quota|file_limit)/)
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
    done = true
    await filling
    await page.context().close()
  },
}
