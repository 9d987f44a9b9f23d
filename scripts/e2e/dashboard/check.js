// Tests the dashboard in a browser:
//
//   node check.js http://BUSY http://GUARDED http://SMALL
//
// BUSY has TOPICS topics, the demo's sensors and an unreachable cloud. The last check stops it through BROKER_PID.
// GUARDED requires tokens: OPS is a superuser, and PUMP may publish to the topic flow. It serves MQTT on MQTT_PORT.
// SMALL has the messages of Shapes.java and little disk space.
//
// Each check prints one line. The first failure ends the program with exit code 1.
'use strict'
const { chromium } = require('playwright-core')
const assert = require('node:assert/strict')
const fs = require('node:fs')
const mqtt = require('./mqtt.js')
const axe = fs.readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8')

const [busy, guarded, small] = process.argv.slice(2)
const { BROWSER, PICTURES, TOPICS, BROKER_PID, MQTT_PORT, OPS, PUMP } = process.env
const SENSORS = 3 // topics of the demo
const POLL = 2000
const DESKTOP = { width: 1280, height: 900 }
const PHONE = { width: 390, height: 844 }
const browserErrors = []

async function open(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: DESKTOP, bypassCSP: false, ...options })
  const page = await context.newPage()
  page.setDefaultTimeout(30000)
  page.on('pageerror', (e) => browserErrors.push(`${url}: ${e}`))
  page.on('console', (m) => {
    // The browser logs every failed request, and the page cannot prevent that.
    if (['error', 'warning'].includes(m.type()) && !m.text().startsWith('Failed to load resource')) browserErrors.push(`${url}: ${m.text()}`)
  })
  page.on('request', (r) => {
    if (!r.url().startsWith(new URL(url).origin)) browserErrors.push(`request to another origin: ${r.url()}`)
  })
  await page.goto(url)
  return page
}

// audit saves a screenshot and checks accessibility and horizontal overflow.
async function audit(page, name) {
  if (PICTURES) {
    fs.mkdirSync(PICTURES, { recursive: true })
    await page.screenshot({ path: `${PICTURES}/${name}.png`, fullPage: true })
  }
  const found = await page.evaluate(`{ const module = undefined; ${axe}; axe.run({ resultTypes: ['violations'] }) }`)
  const serious = found.violations.filter((v) => ['serious', 'critical'].includes(v.impact))
  assert.deepEqual(serious.map((v) => `${v.id}: ${v.nodes.map((n) => n.target)}`), [], `${name}: serious axe-core violations`)
  const [contentWidth, viewportWidth] = await page.evaluate(() => [document.documentElement.scrollWidth, document.documentElement.clientWidth])
  assert(contentWidth <= viewportWidth, `${name}: the page is ${contentWidth} px wide in a viewport of ${viewportWidth} px`)
}

const waitForText = (page, text) => page.getByText(text).first().waitFor()
const rows = (page) => page.locator('section[aria-labelledby=topics] tbody tr')

const checks = {
  async 'overview in light and dark mode, on a desktop and a phone'(browser) {
    for (const [size, viewport] of Object.entries({ desktop: DESKTOP, phone: PHONE })) {
      for (const colorScheme of ['light', 'dark']) {
        const page = await open(browser, busy, { viewport, colorScheme })
        await page.getByRole('heading', { name: 'Degraded', level: 1 }).waitFor()
        await waitForText(page, 'warning: uplink_offline')
        await waitForText(page, `of ${(Number(TOPICS) + SENSORS).toLocaleString('en')}`)
        assert.equal(await rows(page).count(), 20)
        for (const name of ['Uplink', 'Topics', 'Lagging subscriptions', 'Disk', 'Broker']) {
          await page.getByRole('heading', { name, exact: true, level: 2 }).waitFor()
        }
        await audit(page, `all-${size}-${colorScheme}`)
        await page.context().close()
      }
    }
  },

  async 'keyboard navigation survives updates'(browser) {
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
    const page = await open(browser, small)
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

  async 'a full disk'(browser) {
    const topic = `${small}/admin/v2/persistent/public/default/camera`
    await fetch(`${topic}/subscription/away`, { method: 'PUT' })
    const picture = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ payload: 'x'.repeat(100000) }) }
    let sent = 0
    const filling = setInterval(() => sent++ < 3000 && fetch(`${topic}/wayside/messages`, picture).then((r) => r.text()), 25).unref()
    const page = await open(browser, small)
    await page.getByRole('heading', { name: 'Not ready: publishes are rejected', level: 1 }).waitFor()
    await waitForText(page, /free disk space|raise storage.quota/)
    await audit(page, 'full-desktop-light')
    await page.emulateMedia({ colorScheme: 'dark' })
    await page.setViewportSize(PHONE)
    await audit(page, 'full-phone-dark')
    await page.getByRole('link', { name: 'camera' }).first().click()
    await page.getByLabel('Text').fill('one more '.repeat(12000))
    await page.getByRole('button', { name: 'Publish' }).click()
    await page.locator('[role=status].failed').waitFor()
    await audit(page, 'refused-phone-dark')
    clearInterval(filling)
    await page.context().close()
  },

  async 'tokens and permissions'(browser) {
    const page = await open(browser, guarded)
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
    await page.getByRole('heading', { name: 'Healthy', level: 1 }).waitFor()
    await page.getByRole('link', { name: 'secret' }).waitFor()
    assert.equal(await page.evaluate(() => localStorage.length + document.cookie.length), 0, 'the token outlives the tab')
    await page.context().close()
  },

  async 'MQTT sessions with hostile client IDs are shown as text and can be deleted'(browser) {
    const html = '<img src=x onerror="document.title=1"><script>alert(1)</script>'
    const hostile = ['..', '#/?&%2F+ "\'\\', html, '\u202egnp.exe', 'W'.repeat(60000)]
    const connect = (id, filter) => mqtt.connect(MQTT_PORT, id, OPS, filter)
    const sleeper = await connect('sleeper', 'cmnd/#')
    await sleeper.disconnect()
    const clients = await Promise.all(hostile.map((id) => connect(id, `${html}/${'f'.repeat(5000)}`)))
    for (let i = 0; i < 20; i++) await (await connect(`plug-${i}`, 'tele/#')).disconnect()
    await clients[0].publish('cmnd/pump', 'ON')

    const page = await open(browser, guarded)
    await page.getByLabel('Token').fill(OPS)
    await page.getByRole('button', { name: 'Sign in', exact: true }).click()
    await waitForText(page, '26 sessions, 26 persistent')
    await page.getByRole('link', { name: 'MQTT sessions' }).click()
    await waitForText(page, '1–20 of 26')
    const sessions = page.locator('section[aria-labelledby=sessions] tbody tr')
    await sessions.getByText(html, { exact: true }).waitFor()
    assert.equal(await page.locator('main img, main script').count(), 0)
    await audit(page, 'mqtt-desktop-light')
    await page.getByRole('button', { name: 'Next' }).click()
    await waitForText(page, '21–26 of 26')
    await page.getByRole('button', { name: 'Backlog' }).click()
    await sessions.first().getByText('sleeper').waitFor()
    await sessions.first().getByRole('cell', { name: /^1\b/ }).waitFor()
    await sessions.first().getByRole('button').click()
    await page.getByRole('button', { name: 'Cancel' }).click()

    await page.emulateMedia({ colorScheme: 'dark' })
    await page.setViewportSize(PHONE)
    for (const [i, id] of hostile.entries()) {
      await page.getByLabel('Search client IDs').fill(id.slice(0, 50))
      await page.waitForFunction((start) => {
        const names = document.querySelectorAll('tbody th > .name:first-child')
        return names.length === 1 && names[0].textContent.startsWith(start)
      }, id.slice(0, 50))
      await sessions.getByRole('button').click()
      if (id.length > 1000) await audit(page, 'mqtt-phone-dark')
      await page.getByRole('button', { name: 'Delete session' }).click()
      await waitForText(page, 'No client IDs match')
      await clients[i].closed
    }
    await page.getByLabel('Search client IDs').fill('')
    await waitForText(page, '1–20 of 21')

    await page.getByRole('button', { name: 'change token' }).click()
    await page.getByLabel('Token').fill(PUMP)
    await page.getByRole('button', { name: 'Sign in', exact: true }).click()
    await waitForText(page, 'Permission denied')
    await page.context().close()
  },

  async 'a page publishes and consumes through the WebSocket API, unless it has another origin'(browser) {
    const page = await browser.newPage()
    const exchange = () => page.evaluate(async ([host, consumerToken, producerToken]) => {
      const connect = (path) => new Promise((resolve) => {
        const socket = new WebSocket(`ws://${host}/ws/v2/${path}`)
        socket.onopen = () => resolve(socket)
        socket.onerror = () => resolve(null)
      })
      const next = (socket) => new Promise((resolve, reject) => {
        socket.onmessage = (event) => resolve(JSON.parse(event.data))
        socket.onclose = (event) => reject(new Error(`closed with ${event.code} ${event.reason}`))
      })
      const topic = 'persistent/public/default/flow'
      const consumer = await connect(`consumer/${topic}/page?receiverQueueSize=1&token=${consumerToken}`)
      const producer = await connect(`producer/${topic}?token=${producerToken}`)
      if (!consumer && !producer) return 'refused'
      const results = [await connect(`reader/${topic}?token=${producerToken}`)] // not permitted
      for (const payload of ['21.5', 'x'.repeat(200000)]) { // the second needs the first one's acknowledgement
        const replies = Promise.all([next(producer), next(consumer)])
        producer.send(JSON.stringify({ payload: btoa(payload), properties: { unit: '°C' } }))
        const [answer, message] = await replies
        results.push([answer.result, message.messageId === answer.messageId, atob(message.payload) === payload, message.properties.unit])
        consumer.send(JSON.stringify({ messageId: message.messageId }))
      }
      const closed = new Promise((resolve) => { consumer.onclose = (event) => resolve(event.code) })
      consumer.send(JSON.stringify({ type: 'unsubscribe' }))
      return [...results, await closed]
    }, [new URL(guarded).host, OPS, PUMP])
    await page.goto(`${guarded}/metrics`)
    assert.deepEqual(await exchange(), [null, ['ok', true, true, '°C'], ['ok', true, true, '°C'], 1000])
    await page.goto(`${small}/metrics`)
    assert.equal(await exchange(), 'refused')
    await page.context().close()
  },

  async 'a hidden tab stops polling, and a stopped broker is reported'(browser) {
    const page = await open(browser, busy)
    await rows(page).first().waitFor()
    let requests = 0
    page.on('request', () => requests++)
    const hide = (hidden) => page.evaluate((value) => {
      Object.defineProperty(document, 'hidden', { value, configurable: true })
      document.dispatchEvent(new Event('visibilitychange'))
    }, hidden)
    await hide(true)
    await page.waitForTimeout(500) // let requests in flight finish
    requests = 0
    await page.waitForTimeout(POLL + 500)
    assert.equal(requests, 0, 'a hidden page sent requests')
    await hide(false)
    await page.waitForRequest(/status/)
    process.kill(Number(BROKER_PID))
    await page.getByRole('heading', { name: 'Broker unreachable', level: 1 }).waitFor({ timeout: 30000 })
    await waitForText(page, 'The data below is from')
    assert.equal(await rows(page).count(), 20, 'the last data must remain visible')
    await audit(page, 'unreachable-desktop-light')
    await page.context().close()
  }
}

async function run() {
  // Chromium cannot use its sandbox as root. By default it blocks port 10080, which the scripts may allocate.
  const browser = await chromium.launch({
    executablePath: BROWSER,
    chromiumSandbox: process.getuid() !== 0,
    args: ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-component-update', '--disable-sync',
      '--explicitly-allowed-ports=10080']
  })
  try {
    for (const [name, check] of Object.entries(checks)) {
      await check(browser)
      assert.deepEqual(browserErrors, [], 'the browser reported errors')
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
