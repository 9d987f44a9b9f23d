// The brokers that the script run has started, and the helpers that the checks share.
//
//   busy     has TOPICS topics, the demo's sensors and an unreachable cloud. The last check stops it through
//            BROKER_PID.
//   guarded  requires tokens or passwords: OPS is a superuser, and PUMP may publish to the topic flow. It serves MQTT
//            on MQTT_PORT.
//   small    has the messages of Shapes.java and little disk space.
'use strict'
const assert = require('node:assert/strict')
const fs = require('node:fs')
const axe = fs.readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8')

const [busy, guarded, small] = process.argv.slice(2)
const { PICTURES } = process.env
const POLL = 2000
const DESKTOP = { width: 1280, height: 900 }
const PHONE = { width: 390, height: 844 }
const HTML = '<img src=x onerror="document.title=1"><script>alert(1)</script>'
const browserErrors = []

async function open(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: DESKTOP, bypassCSP: false, ...options })
  const page = await context.newPage()
  page.setDefaultTimeout(90000)
  page.on('pageerror', (e) => browserErrors.push(`${url}: ${e}`))
  page.on('console', (m) => {
    // The browser logs every failed request, and the page cannot prevent that.
    if (['error', 'warning'].includes(m.type()) && !m.text().startsWith('Failed to load resource')) {
      browserErrors.push(`${url}: ${m.text()}`)
    }
  })
  page.on('request', (r) => {
    if (!r.url().startsWith(new URL(url).origin)) {
      browserErrors.push(`request to another origin: ${r.url()}`)
    }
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
  assert.deepEqual(
    serious.map((v) => `${v.id}: ${v.nodes.map((n) => n.target)}`),
    [],
    `${name}: serious axe-core violations`,
  )

  const [contentWidth, viewportWidth] = await page.evaluate(() => [
    document.documentElement.scrollWidth,
    document.documentElement.clientWidth,
  ])

  assert(
    contentWidth <= viewportWidth,
    `${name}: the page is ${contentWidth} px wide in a viewport of ${viewportWidth} px`,
  )
}

const waitForText = (page, text) => page.getByText(text).first().waitFor()
const waitForHeading = (page, name) => page.getByRole('heading', { name, level: 1 }).waitFor()
const press = (scope, name) => scope.getByRole('button', { name, exact: true }).click()
const navigate = (page, name) =>
  page.getByRole('navigation', { name: 'Pages', exact: true }).getByRole('link', { name }).click()

async function signIn(page, token) {
  await page.getByLabel('Token').fill(token)
  await press(page, 'Sign in')
}

// auditBoth audits the page on a desktop in light mode and on a phone in dark mode.
async function auditBoth(page, name) {
  await audit(page, `${name}-desktop-light`)
  await page.emulateMedia({ colorScheme: 'dark' })
  await page.setViewportSize(PHONE)
  await audit(page, `${name}-phone-dark`)
  await page.emulateMedia({ colorScheme: 'light' })
  await page.setViewportSize(DESKTOP)
}

module.exports = {
  busy,
  guarded,
  small,
  POLL,
  DESKTOP,
  PHONE,
  HTML,
  browserErrors,
  open,
  audit,
  auditBoth,
  waitForText,
  waitForHeading,
  press,
  navigate,
  signIn,
}
