// The Topics page and the page of one topic.
'use strict'
const assert = require('node:assert/strict')
const { busy, guarded, small, POLL, PHONE, open, audit, waitForText } = require('../lib.js')

const { OPS, PUMP } = process.env
const rows = (page) => page.locator('section[aria-labelledby=topics] tbody tr')

module.exports = {
  async 'keyboard navigation survives updates'(browser) {
    const page = await open(browser, `${busy}/#/topics`)
    await rows(page).first().waitFor()
    const focused = () => page.evaluate(() => {
      const e = document.activeElement
      return { text: e.textContent.trim(), id: e.id, ring: e.tagName === 'BODY' || getComputedStyle(e).outlineStyle !== 'none' }
    })
    const tabTo = async (wanted) => {
      for (let i = 0; i < 40; i++) {
        await page.keyboard.press('Tab')
        const now = await focused()
        assert(now.ring, `${JSON.stringify(now)} has no focus ring`)
        if (now.id === wanted || now.text === wanted) return
      }
      assert.fail(`the keyboard does not reach ${wanted}`)
    }
    await tabTo('search')
    await page.keyboard.type('LINE-77')
    await waitForText(page, '11 topics')
    await tabTo('Topic')
    await page.keyboard.press('Enter')
    await page.locator('th[aria-sort=ascending]').waitFor()
    await tabTo('line-770')
    const before = await page.evaluate(() => { scrollTo(0, 300); return scrollY })
    await page.waitForTimeout(2 * POLL + 500)
    assert.equal((await focused()).text, 'line-770', 'an update moved the focus')
    assert.equal(await page.evaluate(() => scrollY), before, 'an update scrolled the page')
    assert.equal(await page.locator('#search').inputValue(), 'LINE-77')
    await page.keyboard.press('Enter')
    await page.getByRole('heading', { name: 'line-770', level: 1 }).waitFor()
    await waitForText(page, 'No messages are stored.')
    await page.goBack()
    await page.getByRole('button', { name: 'Backlog' }).click()
    await page.locator('#search').fill('no such topic')
    await waitForText(page, 'No topics match “no such topic”.')
    await page.locator('#search').fill('')
    await page.getByRole('button', { name: 'Next' }).click()
    await waitForText(page, '21–40 of')
    await page.context().close()
  },

  async 'the topic page publishes messages and shows HTML as text'(browser) {
    const page = await open(browser, `${busy}/#/topic/${encodeURIComponent('persistent://public/default/temperature')}`)
    await page.getByRole('heading', { name: 'temperature', level: 1 }).waitFor()
    await page.locator('.messages li').nth(5).waitFor()
    const html = '<img src=x onerror="document.title=1"><script>alert(1)</script>'
    const json = `{"reading":12345678901234567890,"unit":"°C","sensors":["a","b"],"empty":{},"place":"${'far '.repeat(40)}"}`
    for (const [text, shown] of [[html, html], [json, '{\n  "reading": 12345678901234567890,\n'], ['\u0000\u0001\u00ff', '00 01 c3 bf']]) {
      await page.getByLabel('Text').fill(text)
      await page.getByLabel('Key (optional)').fill('me')
      await page.getByRole('button', { name: 'Publish' }).click()
      await waitForText(page, 'Published and stored')
      await page.waitForFunction((wanted) => [...document.querySelectorAll('.messages pre')].some((e) => e.textContent.includes(wanted)), shown)
    }
    assert.equal(await page.locator('main img, main script').count(), 0)
    await audit(page, 'topic-desktop-light')
    await page.emulateMedia({ colorScheme: 'dark' })
    await page.setViewportSize(PHONE)
    await audit(page, 'topic-phone-dark')
    await page.evaluate(() => { location.hash = `#/topic/${encodeURIComponent('persistent://public/default/nowhere')}` })
    await waitForText(page, 'not found')
    await audit(page, 'missing-phone-dark')
    await page.context().close()
  },

  async 'messages are decoded with their schemas'(browser) {
    const reading = (previous) => `{"celsius":21.3,"count":-9007199254740993,"limits":{"°C":[-5,300]},"previous":${previous},"state":"ON"}`
    const pair = `{"key":"pump","value":${reading(null)}}`
    const page = await open(browser, `${small}/#/topics`)
    for (const [shape, wanted] of Object.entries({
      double: '-0.25', short: '-300', instant: '"2026-03-04T05:06:07.089Z"', local: '"2026-03-04T05:06:07.000"', INLINE: pair, SEPARATED: pair,
      native: '{"name":"pump","fields":[{"kind":"TYPE_BOOL","number":-7,"name":"on","packed":true}]}', listed: '{"path":[1,300]}', avro: reading(reading(null))
    })) {
      await page.getByRole('link', { name: `shape-${shape}` }).click()
      assert.equal((await page.locator('.messages pre').last().textContent()).replace(/\s/g, ''), wanted)
      if (shape !== 'avro') await page.getByRole('link', { name: 'All topics' }).click()
    }
    await waitForText(page, 'does not match its AVRO schema')
    await audit(page, 'schema-desktop-light')
    const data = { type: 'array', items: { type: 'record', name: 'r', fields: [{ name: 'n'.repeat(1000), type: 'null' }] } }
    const expanded = await page.evaluate(async (schema) =>
      (await import('./dashboard/schema.js')).formatMessage({ payload: 'oP4KAA==', size: 4 }, schema).text.length, { type: 'AVRO', data })
    assert(expanded < 100000, `four bytes expanded to ${expanded} characters`)
    await page.context().close()
  },

  async 'tokens and permissions'(browser) {
    const page = await open(browser, `${guarded}/#/topics`)
    const signIn = async (token) => {
      await page.getByLabel('Token').fill(token)
      await page.getByRole('button', { name: 'Sign in', exact: true }).click()
    }
    await waitForText(page, 'This broker requires authentication.')
    await audit(page, 'token-desktop-light')
    await signIn('“nonsense”')
    await waitForText(page, 'rejected this token')
    await signIn(PUMP)
    await waitForText(page, 'the topics that pump may use')
    assert.deepEqual(await rows(page).locator('a').allTextContents(), ['flow'])
    await audit(page, 'role-desktop-light')
    await page.getByRole('link', { name: 'flow' }).click()
    await waitForText(page, 'pump has no permission to read messages.')
    await page.getByLabel('Text').fill('42')
    await page.getByRole('button', { name: 'Publish' }).click()
    await waitForText(page, 'Published and stored')
    await page.evaluate(() => { location.hash = `#/topic/${encodeURIComponent('persistent://public/default/secret')}` })
    await waitForText(page, 'Permission denied')
    assert.equal(await page.getByLabel('Text').count(), 0)
    await page.getByRole('button', { name: 'change token' }).click()
    await signIn(OPS)
    await page.getByRole('link', { name: 'All topics' }).click()
    await page.getByRole('link', { name: 'secret' }).waitFor()
    assert.equal(await page.evaluate(() => localStorage.length + document.cookie.length), 0, 'the token outlives the tab')
    await page.context().close()
  }
}
