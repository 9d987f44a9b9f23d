// Looks at the dashboard with a browser and plays a person who needs it:
//
//   node look.js http://BUSY http://GUARDED http://SMALL
//
// BUSY has TOPICS topics and those of the demo's sensors, and an uplink that leads nowhere; it is stopped at the end, by
// BROKER_PID. GUARDED asks for tokens: OPS may do everything, PUMP may publish to the topic flow. SMALL has what Shapes.java
// publishes, and little room. Each check prints one line; the first that fails ends the program with exit code 1.
'use strict'
const { chromium } = require('playwright-core')
const assert = require('node:assert/strict')
const fs = require('node:fs')
const axe = fs.readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8')

const [busy, guarded, small] = process.argv.slice(2)
const { BROWSER, PICTURES, TOPICS, BROKER_PID, OPS, PUMP } = process.env
const SENSORS = 3 // topics of the demo
const POLL = 2000
const DESK = { width: 1280, height: 900 }
const PHONE = { width: 390, height: 844 }
const complaints = []

async function open(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: DESK, bypassCSP: false, ...options })
  const page = await context.newPage()
  page.setDefaultTimeout(30000)
  page.on('pageerror', (e) => complaints.push(`${url}: ${e}`))
  page.on('console', (m) => {
    // A refusal, or no answer, is a line that no page can keep back.
    if (['error', 'warning'].includes(m.type()) && !m.text().startsWith('Failed to load resource')) complaints.push(`${url}: ${m.text()}`)
  })
  page.on('request', (r) => {
    if (!r.url().startsWith(new URL(url).origin)) complaints.push(`asks ${r.url()}`)
  })
  await page.goto(url)
  return page
}

// judge takes a picture and looks for what hinders people.
async function judge(page, name) {
  if (PICTURES) {
    fs.mkdirSync(PICTURES, { recursive: true })
    await page.screenshot({ path: `${PICTURES}/${name}.png`, fullPage: true })
  }
  const found = await page.evaluate(`{ const module = undefined; ${axe}; axe.run({ resultTypes: ['violations'] }) }`)
  const serious = found.violations.filter((v) => ['serious', 'critical'].includes(v.impact))
  assert.deepEqual(serious.map((v) => `${v.id}: ${v.nodes.map((n) => n.target)}`), [], `${name}: what axe-core calls serious`)
  const [wide, room] = await page.evaluate(() => [document.documentElement.scrollWidth, document.documentElement.clientWidth])
  assert(wide <= room, `${name}: the page is ${wide} wide in ${room}`)
}

const sees = (page, text) => page.getByText(text).first().waitFor()
const rows = (page) => page.locator('section[aria-labelledby=topics] tbody tr')

const checks = {
  async 'all of a busy broker, light and dark, at a desk and on a phone'(browser) {
    for (const [size, viewport] of Object.entries({ desk: DESK, phone: PHONE })) {
      for (const colorScheme of ['light', 'dark']) {
        const page = await open(browser, busy, { viewport, colorScheme })
        await page.getByRole('heading', { name: 'Degraded', level: 1 }).waitFor()
        await sees(page, 'warning: uplink_offline')
        await sees(page, `of ${(Number(TOPICS) + SENSORS).toLocaleString('en')}`)
        assert.equal(await rows(page).count(), 20)
        for (const name of ['Uplink', 'Topics', 'Subscriptions that lie behind', 'Disk', 'This broker']) {
          await page.getByRole('heading', { name, exact: true, level: 2 }).waitFor()
        }
        await judge(page, `all-${size}-${colorScheme}`)
        await page.context().close()
      }
    }
  },

  async 'the keyboard alone, and updates that leave it in peace'(browser) {
    const page = await open(browser, busy)
    await rows(page).first().waitFor()
    const focused = () => page.evaluate(() => {
      const e = document.activeElement
      return { text: e.textContent.trim(), id: e.id, ring: e.tagName === 'BODY' || getComputedStyle(e).outlineStyle !== 'none' }
    })
    const tabTo = async (wanted) => {
      for (let i = 0; i < 40; i++) {
        await page.keyboard.press('Tab')
        const now = await focused()
        assert(now.ring, `nobody sees that ${JSON.stringify(now)} has the focus`)
        if (now.id === wanted || now.text === wanted) return
      }
      assert.fail(`the keyboard does not reach ${wanted}`)
    }
    await tabTo('search')
    await page.keyboard.type('LINE-77')
    await sees(page, '11 topics')
    await tabTo('Topic')
    await page.keyboard.press('Enter')
    await page.locator('th[aria-sort=ascending]').waitFor()
    await tabTo('line-770')
    const before = await page.evaluate(() => { scrollTo(0, 300); return scrollY })
    await page.waitForTimeout(2 * POLL + 500)
    assert.equal((await focused()).text, 'line-770', 'an update takes the focus')
    assert.equal(await page.evaluate(() => scrollY), before, 'an update scrolls')
    assert.equal(await page.locator('#search').inputValue(), 'LINE-77')
    await page.keyboard.press('Enter')
    await page.getByRole('heading', { name: 'line-770', level: 1 }).waitFor()
    await sees(page, 'None is stored.')
    await page.goBack()
    await page.getByRole('button', { name: 'Backlog' }).click()
    await page.locator('#search').fill('no such topic')
    await sees(page, 'No topic has “no such topic” in its name.')
    await page.locator('#search').fill('')
    await page.getByRole('button', { name: 'Next' }).click()
    await sees(page, '21–40 of')
    await page.context().close()
  },

  async 'a topic: what strangers wrote stays text, and a message goes out'(browser) {
    const page = await open(browser, `${busy}/#/topic/${encodeURIComponent('persistent://public/default/temperature')}`)
    await page.getByRole('heading', { name: 'temperature', level: 1 }).waitFor()
    await page.locator('.messages li').nth(5).waitFor()
    const html = '<img src=x onerror="document.title=1"><script>alert(1)</script>'
    const json = `{"reading":12345678901234567890,"unit":"°C","sensors":["a","b"],"empty":{},"place":"${'far '.repeat(40)}"}`
    for (const [text, shown] of [[html, html], [json, '{\n  "reading": 12345678901234567890,\n'], ['\u0000\u0001\u00ff', '00 01 c3 bf']]) {
      await page.getByLabel('Text').fill(text)
      await page.getByLabel('Key, if it needs one').fill('me')
      await page.getByRole('button', { name: 'Publish' }).click()
      await sees(page, 'Published and on disk')
      await page.waitForFunction((wanted) => [...document.querySelectorAll('.messages pre')].some((e) => e.textContent.includes(wanted)), shown)
    }
    assert.equal(await page.locator('main img, main script').count(), 0)
    await judge(page, 'topic-desk-light')
    await page.emulateMedia({ colorScheme: 'dark' })
    await page.setViewportSize(PHONE)
    await judge(page, 'topic-phone-dark')
    await page.evaluate(() => { location.hash = `#/topic/${encodeURIComponent('persistent://public/default/nowhere')}` })
    await sees(page, 'not found')
    await judge(page, 'missing-phone-dark')
    await page.context().close()
  },

  async 'messages are read by their schemas'(browser) {
    const reading = (former) => `{"celsius":21.3,"count":-9007199254740993,"former":${former},"limits":{"°C":[-5,300]},"state":"ON"}`
    const pair = `{"key":"pump","value":${reading(null)}}`
    const page = await open(browser, small)
    for (const [shape, wanted] of Object.entries({
      double: '-0.25', short: '-300', instant: '"2026-03-04T05:06:07.089Z"', local: '"2026-03-04T05:06:07.000"', INLINE: pair, SEPARATED: pair,
      native: '{"name":"pump","fields":[{"kind":"TYPE_BOOL","number":-7,"name":"on","packed":true}]}', listed: '{"path":[1,300]}', avro: reading(reading(null))
    })) {
      await page.getByRole('link', { name: `shape-${shape}` }).click()
      assert.equal((await page.locator('.messages pre').last().textContent()).replace(/\s/g, ''), wanted)
      if (shape !== 'avro') await page.getByRole('link', { name: 'All topics' }).click()
    }
    await sees(page, 'it does not fit its AVRO schema')
    await judge(page, 'schema-desk-light')
    const data = { type: 'array', items: { type: 'record', name: 'r', fields: [{ name: 'n'.repeat(1000), type: 'null' }] } }
    const swollen = await page.evaluate(async (schema) =>
      (await import('./dashboard/schema.js')).readable({ payload: 'oP4KAA==', size: 4 }, schema).text.length, { type: 'AVRO', data })
    assert(swollen < 100000, `four bytes become ${swollen} letters`)
    await page.context().close()
  },

  async 'a disk that is full'(browser) {
    const topic = `${small}/admin/v2/persistent/public/default/camera`
    await fetch(`${topic}/subscription/away`, { method: 'PUT' })
    const picture = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ payload: 'x'.repeat(100000) }) }
    let sent = 0
    const filling = setInterval(() => sent++ < 3000 && fetch(`${topic}/wayside/messages`, picture).then((r) => r.text()), 25).unref()
    const page = await open(browser, small)
    await page.getByRole('heading', { name: 'Not ready: publishes are refused', level: 1 }).waitFor()
    await sees(page, /free disk space|raise storage.quota/)
    await judge(page, 'full-desk-light')
    await page.emulateMedia({ colorScheme: 'dark' })
    await page.setViewportSize(PHONE)
    await judge(page, 'full-phone-dark')
    await page.getByRole('link', { name: 'camera' }).first().click()
    await page.getByLabel('Text').fill('one more '.repeat(12000))
    await page.getByRole('button', { name: 'Publish' }).click()
    await page.locator('[role=status].failed').waitFor()
    await judge(page, 'refused-phone-dark')
    clearInterval(filling)
    await page.context().close()
  },

  async 'tokens, and only what a role may do'(browser) {
    const page = await open(browser, guarded)
    const enter = async (token) => {
      await page.getByLabel('Token').fill(token)
      await page.getByRole('button', { name: 'Show the figures' }).click()
    }
    await sees(page, 'Who are you?')
    await judge(page, 'token-desk-light')
    await enter('“nonsense”')
    await sees(page, 'does not take this token')
    await enter(PUMP)
    await sees(page, 'pump may see the topics below')
    assert.deepEqual(await rows(page).locator('a').allTextContents(), ['flow'])
    await judge(page, 'role-desk-light')
    await page.getByRole('link', { name: 'flow' }).click()
    await sees(page, 'pump has no right to read them.')
    await page.getByLabel('Text').fill('42')
    await page.getByRole('button', { name: 'Publish' }).click()
    await sees(page, 'Published and on disk')
    await page.evaluate(() => { location.hash = `#/topic/${encodeURIComponent('persistent://public/default/secret')}` })
    await sees(page, 'Not for this role')
    assert.equal(await page.getByLabel('Text').count(), 0)
    await page.getByRole('button', { name: 'use another token' }).click()
    await enter(OPS)
    await page.getByRole('link', { name: 'All topics' }).click()
    await page.getByRole('heading', { name: 'Healthy', level: 1 }).waitFor()
    await page.getByRole('link', { name: 'secret' }).waitFor()
    assert.equal(await page.evaluate(() => localStorage.length + document.cookie.length), 0, 'the token outlives the tab')
    await page.context().close()
  },

  async 'no questions while nobody looks, and a broker that is gone'(browser) {
    const page = await open(browser, busy)
    await rows(page).first().waitFor()
    let asked = 0
    page.on('request', () => asked++)
    const hide = (hidden) => page.evaluate((value) => {
      Object.defineProperty(document, 'hidden', { value, configurable: true })
      document.dispatchEvent(new Event('visibilitychange'))
    }, hidden)
    await hide(true)
    await page.waitForTimeout(500) // what is on its way
    asked = 0
    await page.waitForTimeout(POLL + 500)
    assert.equal(asked, 0, 'a hidden page asks')
    await hide(false)
    await page.waitForRequest(/status/)
    process.kill(Number(BROKER_PID))
    await page.getByRole('heading', { name: 'The broker cannot be reached', level: 1 }).waitFor({ timeout: 30000 })
    await sees(page, 'The figures below are those of')
    assert.equal(await rows(page).count(), 20, 'the last figures stay')
    await judge(page, 'gone-desk-light')
    await page.context().close()
  }
}

async function run() {
  // As root a browser has no sandbox. Of the ports that scripts take, it would refuse one.
  const browser = await chromium.launch({
    executablePath: BROWSER,
    chromiumSandbox: process.getuid() !== 0,
    args: ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-component-update', '--disable-sync',
      '--explicitly-allowed-ports=10080']
  })
  try {
    for (const [name, check] of Object.entries(checks)) {
      await check(browser)
      assert.deepEqual(complaints, [], 'the browser complains')
      console.log(`ok ${name}`)
    }
  } finally {
    await browser.close()
  }
  console.log(`${Object.keys(checks).length} passed`)
}

run().catch((e) => {
  console.error(e)
  process.exit(1)
})
