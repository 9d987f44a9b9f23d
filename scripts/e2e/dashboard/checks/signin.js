// Sign-in with a password, on the broker guarded.
'use strict'
const assert = require('node:assert/strict')
const { once } = require('node:events')
const http = require('node:http')
const { guarded, open, audit, auditBoth, press, waitForHeading, waitForText } = require('../lib.js')

async function enter(page, user, password) {
  await page.getByLabel('User name').fill(user)
  await page.getByLabel('Password').fill(password)

  const answered = page.waitForResponse((r) => r.url().endsWith('/session'))
  await page.getByLabel('Password').press('Enter')
  await answered
  await page.getByRole('button', { name: 'Signing in' }).waitFor({ state: 'detached' })
}

const signedIn = (page) => page.getByRole('button', { name: 'Sign out' }).waitFor()

module.exports = {
  async 'one sign-in and one sign-out apply to all tabs'(browser) {
    const page = await open(browser, guarded)
    await waitForHeading(page, 'Sign in')
    await auditBoth(page, 'sign-in')

    const before = await page.context().newPage()
    await before.goto(guarded)
    await enter(page, 'ops', 'wrong')
    await waitForText(page, 'The user name or the password is wrong.')
    await auditBoth(page, 'sign-in-wrong')
    await enter(page, 'ops', 'password')

    const after = await page.context().newPage()
    await after.goto(guarded)
    for (const tab of [page, before, after]) {
      await signedIn(tab)
    }

    await auditBoth(page, 'signed-in')
    assert.equal(await page.evaluate(() => document.cookie), '', 'scripts can read the cookie')

    const [cookie] = await page.context().cookies()
    const headers = {
      Cookie: `${cookie.name}=${cookie.value}`,
      'Wayside-Session': await page.evaluate(() => Object.values(localStorage)[0]),
    }

    const replay = async () => (await fetch(`${guarded}/admin/v2/wayside/status`, { headers })).status
    assert.equal(await replay(), 200)
    await press(after, 'Sign out')
    for (const tab of [page, before, after]) {
      await waitForHeading(tab, 'Sign in')
    }

    assert.equal(await replay(), 401, 'a copy of the session outlives the sign-out')
    for (const tab of [before, after]) {
      await tab.close()
    }

    await enter(page, 'ops', 'password')
    await signedIn(page)
    await page.context().clearCookies()
    await waitForText(page, 'Your session has ended.')
    await page.context().close()
  },

  async 'the header keeps one line with every page and long names'(browser) {
    const page = await open(browser, guarded)
    await page.route('**/wayside/status', async (route) => {
      const json = await (await route.fetch()).json()
      json.sections.data.edgeId = 'pumping-station-north-7'
      json.sections.rules ??= []
      await route.fulfill({ json })
    })
    await page.goto(`${guarded}/#/topics`)
    await enter(page, 'ops', 'password')
    await signedIn(page)
    await audit(page, 'signed-in-all-pages')

    const { height } = await page.locator('#head').boundingBox()
    assert(height < 64, `the header is ${height} px high`)
    await page.context().close()
  },

  async 'guessing is stopped without locking out another user'(browser) {
    const page = await open(browser, guarded)
    for (let i = 0; i < 20 && !(await page.getByText('Too many wrong passwords').count()); i++) {
      await enter(page, 'victim', `guess ${i}`)
    }

    await waitForText(page, 'Too many wrong passwords')
    await enter(page, 'pump', 'password')
    await waitForText(page, 'pump is not an administrator')
    await auditBoth(page, 'not-an-administrator')
    await page.context().close()
  },

  async 'a page on another port cannot use the session'(browser) {
    const page = await open(browser, guarded)
    await enter(page, 'ops', 'password')
    await signedIn(page)

    let stolen
    const server = http
      .createServer((request, response) => {
        stolen = request.headers.cookie
        response.end('<title>Another site</title>')
      })
      .listen(0, '127.0.0.1')
      .unref()

    await once(server, 'listening')

    const other = await page.context().newPage()
    await other.goto(`http://127.0.0.1:${server.address().port}`)
    assert.equal((await fetch(`${guarded}/admin/v2/wayside/status`, { headers: { Cookie: stolen } })).status, 401)
    for (const path of ['publish/forged', 'admin/v2/wayside/session', 'admin/v2/wayside/health/acknowledge']) {
      const answered = other.context().waitForEvent('response', (r) => r.url().endsWith(path))
      await other.evaluate(
        ([action]) => {
          document.body.innerHTML = `<form method="post" enctype="text/plain" action="${action}"><input name="a"></form>`
          document.forms[0].submit()
        },
        [`${guarded}/${path}`],
      )
      assert.equal((await answered).status(), 403, path)
      await other.waitForURL(`${guarded}/${path}`)
      await other.goto(`http://127.0.0.1:${server.address().port}`)
    }

    const opened = await other.evaluate(
      (url) =>
        new Promise((resolve) => {
          Object.assign(new WebSocket(url), { onopen: () => resolve(true), onerror: () => resolve(false) })
        }),
      `${guarded.replace('http', 'ws')}/ws/v2/reader/persistent/public/default/secret`,
    )

    assert(!opened, 'the page has opened a WebSocket')
    await page.context().close()
    server.close()
  },
}
