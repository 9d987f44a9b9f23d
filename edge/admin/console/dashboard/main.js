// The entry point of the dashboard: routing, polling, the health banner and the token form.
//
// Each page is a module with load(key, access), which fetches its data, and view(state), which returns its elements.

import { HTTPError, request, setToken, token } from './broker.js'
import { clock, duration } from './format.js'
import { headline, problems } from './health.js'
import * as mqtt from './mqtt.js'
import * as overview from './overview.js'
import { h, render } from './render.js'
import * as topic from './topic.js'

const pollMillis = 2000 // from a response to the next request; longer if the broker is slow

const main = document.getElementById('main')
const head = document.getElementById('head')
const state = { generation: 0, pages: {}, editingToken: false }
let timer

/** route returns the page that the URL selects, and its key: a topic name, '#mqtt', or '' for the overview. */
function route() {
  if (location.hash === '#/mqtt') return { page: mqtt, key: '#mqtt' }
  const name = location.hash.match(/^#\/topic\/(.+)/)?.[1]
  try {
    return name ? { page: topic, key: decodeURIComponent(name) } : { page: overview, key: '' }
  } catch {
    return { page: overview, key: '' }
  }
}

/** refresh fetches the data of the current page, and schedules the next refresh unless the tab is hidden. */
async function refresh() {
  clearTimeout(timer)
  const generation = ++state.generation
  const { page, key } = route()
  const result = {}
  const start = Date.now()
  try {
    result.ready = await request('readyz', { acceptStatus: 503 })
    result.access = await request(`admin/v2/wayside/access?${new URLSearchParams(page === topic ? { topic: key } : '')}`)
    const [status, data] = await Promise.all([result.access.superuser ? request('admin/v2/wayside/status') : null, page.load(key, result.access)])
    Object.assign(result, { status, data })
  } catch (error) {
    result.error = error
  }
  if (generation !== state.generation) return // a newer refresh has started
  update(result, key)
  draw()
  if (!document.hidden) timer = setTimeout(refresh, Math.max(pollMillis, 4 * (Date.now() - start)))
}

function update(result, key) {
  if (result.error && !(result.error instanceof HTTPError)) {
    state.offlineSince ??= Date.now() // the previous data stays, marked as stale
    return
  }
  Object.assign(state, { ready: result.ready, access: result.access, error: result.error, offlineSince: undefined, updatedAt: Date.now() })
  if (result.error) return
  state.status = result.status
  state.pages = { '': state.pages[''], [key]: result.data }
}

function draw() {
  const { page, key } = route()
  const status = state.error ? null : state.status
  const list = problems(state.ready, status)
  const title = state.offlineSince ? 'Broker unreachable' : headline(state.ready, status)
  const device = state.status?.sections?.data?.edgeId
  const icon = state.offlineSince || list[0]?.level > 1 ? '⚠ ' : ''
  document.title = icon + [key ? page.title(key) : title, device, 'Wayside'].filter(Boolean).join(' · ')
  render(head,
    h('a', { class: 'brand', href: '#/' }, 'Wayside'),
    h('span', { class: 'device' }, device),
    state.access?.enabled && h('button', { type: 'button', class: 'plain', onclick: changeToken },
      state.access.role ? `${state.access.role}: change token` : 'Sign in with a token'))
  render(main, state.offlineSince ? offlineBanner(title) : healthBanner(title, list, key), content(page, key))
  main.classList.toggle('stale', Boolean(state.offlineSince))
}

function offlineBanner(title) {
  const age = state.updatedAt ? `The data below is from ${clock(state.updatedAt)}. ` : ''
  return h('section', { class: 'health level3', 'aria-label': 'Health' },
    h('div', { role: 'status' }, h('h1', null, title)),
    h('p', null, `No response since ${clock(state.offlineSince)} (${duration((Date.now() - state.offlineSince) / 1000)}). ${age}Retrying.`),
    h('p', { class: 'detail' }, 'Check that the device has power, is on this network, and is running “wayside serve”.'))
}

function healthBanner(title, list, key) {
  const level = list[0]?.level ?? 0
  if (key && level < 2) return null // other pages than the overview show only warnings and errors
  return h('section', { class: `health level${level}`, 'aria-label': 'Health' },
    h('div', { role: 'status' }, h(key ? 'p' : 'h1', { class: 'title' }, title)),
    list.length > 0 && h('ul', null, list.map((p) => h('li', null, h('p', null, p.message), h('p', { class: 'detail' }, p.detail)))))
}

function content(page, key) {
  if (state.error?.status === 401 || state.editingToken) return tokenForm()
  if (state.error) {
    return h('section', null, h('h2', null, state.error.status === 403 ? 'Permission denied' : 'Request failed'),
      h('p', null, state.error.message), h('p', null, h('a', { href: '#/' }, 'All topics')))
  }
  if (!state.pages[key]) return state.offlineSince ? null : h('p', { class: 'muted' }, 'Loading…')
  return page.view({ ...state, key, data: state.pages[key], refresh, draw })
}

function tokenForm() {
  return h('section', null,
    h('h2', null, 'Sign in'),
    h('p', null, token() && state.error
      ? 'The broker rejected this token. It may have expired or belong to another device.'
      : 'This broker requires authentication.'),
    h('form', { onsubmit: submitToken },
      h('label', { for: 'token' }, 'Token'),
      h('input', { id: 'token', name: 'token', type: 'password', autocomplete: 'off', required: true, spellcheck: 'false' }),
      h('button', { type: 'submit' }, 'Sign in')),
    h('p', { class: 'muted' }, 'The token is kept until you close this tab. Create one with “wayside token create”.'))
}

function submitToken(event) {
  event.preventDefault()
  setToken(new FormData(event.target).get('token'))
  event.target.reset()
  Object.assign(state, { editingToken: false, error: undefined, status: undefined, pages: {} })
  draw()
  refresh()
}

function changeToken() {
  setToken('')
  Object.assign(state, { editingToken: !state.editingToken, status: undefined, pages: {} })
  draw()
  document.getElementById('token')?.focus()
  refresh()
}

addEventListener('hashchange', () => {
  state.error = undefined
  state.editingToken = false
  draw()
  scrollTo(0, 0)
  main.focus({ preventScroll: true })
  refresh()
})
document.addEventListener('visibilitychange', () => (document.hidden ? clearTimeout(timer) : refresh()))
refresh()
