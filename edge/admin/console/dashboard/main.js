// Keeps the page in step with the broker: which page it is, when to ask, what to say when nobody answers.

import { ask, Refusal, setToken, token } from './broker.js'
import { clock, duration } from './format.js'
import { findings, headline } from './health.js'
import * as overview from './overview.js'
import { h, show } from './render.js'
import * as topic from './topic.js'

const pause = 2000 // milliseconds between an answer and the next question, more where answers are slow

const main = document.getElementById('main')
const head = document.getElementById('head')
const state = { asks: 0, pages: {}, entering: false }
let timer

/** place is what the address names: all, or one topic. */
function place() {
  const name = location.hash.match(/^#\/topic\/(.+)/)?.[1]
  try {
    return name ? { page: topic, key: decodeURIComponent(name) } : { page: overview, key: '' }
  } catch {
    return { page: overview, key: '' }
  }
}

/** look asks for everything that the page shows, once, and again later unless nobody looks. */
async function look() {
  clearTimeout(timer)
  const turn = ++state.asks
  const { page, key } = place()
  const next = {}
  const began = Date.now()
  try {
    next.ready = await ask('readyz', { also: 503 })
    next.access = await ask(`admin/v2/wayside/access?${new URLSearchParams(key && { topic: key })}`)
    const [status, more] = await Promise.all([next.access.super ? ask('admin/v2/wayside/status') : null, page.load(key, next.access)])
    Object.assign(next, { status, more })
  } catch (error) {
    next.error = error
  }
  if (turn !== state.asks) return // somebody asked for something else meanwhile
  take(next, key)
  draw()
  if (!document.hidden) timer = setTimeout(look, Math.max(pause, 4 * (Date.now() - began)))
}

function take(next, key) {
  if (next.error && !(next.error instanceof Refusal)) {
    state.gone ??= Date.now() // the last figures stay, marked as old
    return
  }
  Object.assign(state, { ready: next.ready, access: next.access, refusal: next.error, gone: undefined, at: Date.now() })
  if (next.error) return
  state.status = next.status
  state.pages = { '': state.pages[''], [key]: next.more }
}

function draw() {
  const { page, key } = place()
  const status = state.refusal ? null : state.status
  const found = findings(state.ready, status)
  const title = state.gone ? 'The broker cannot be reached' : headline(state.ready, status)
  const device = state.status?.sections?.data?.edgeId
  const sign = state.gone || found[0]?.grave > 1 ? '⚠ ' : ''
  document.title = sign + [key ? page.title(key) : title, device, 'Wayside'].filter(Boolean).join(' · ')
  show(head,
    h('a', { class: 'brand', href: '#/' }, 'Wayside'),
    h('span', { class: 'device' }, device),
    state.access?.asked && h('button', { type: 'button', class: 'plain', onclick: leave },
      state.access.role ? `${state.access.role}: use another token` : 'Use a token'))
  show(main, state.gone ? gone(title) : well(title, found, key), body(page, key))
  main.classList.toggle('old', Boolean(state.gone))
}

function gone(title) {
  const last = state.at ? `The figures below are those of ${clock(state.at)}. ` : ''
  return h('section', { class: 'health grave3', 'aria-label': 'Health' },
    h('div', { role: 'status' }, h('h1', null, title)),
    h('p', null, `No answer since ${clock(state.gone)}, for ${duration((Date.now() - state.gone) / 1000)}. ${last}This page goes on asking.`),
    h('p', { class: 'remedy' }, 'Has the device power, is it on this network, and does “wayside serve” run there?'))
}

function well(title, found, key) {
  const grave = found[0]?.grave ?? 0
  if (key && grave < 2) return null // on a topic's page only what is urgent
  return h('section', { class: `health grave${grave}`, 'aria-label': 'Health' },
    h('div', { role: 'status' }, h(key ? 'p' : 'h1', { class: 'title' }, title)),
    found.length > 0 && h('ul', null, found.map((f) => h('li', null, h('p', null, f.what), f.remedy && h('p', { class: 'remedy' }, f.remedy)))))
}

function body(page, key) {
  if (state.refusal?.status === 401 || state.entering) return entrance()
  if (state.refusal) {
    return h('section', null, h('h2', null, state.refusal.status === 403 ? 'Not for this role' : 'This cannot be shown'),
      h('p', null, state.refusal.message), h('p', null, h('a', { href: '#/' }, 'All topics')))
  }
  if (!state.pages[key]) return state.gone ? null : h('p', { class: 'quiet' }, 'Asking the broker…')
  return page.view({ ...state, key, more: state.pages[key], again: look, draw })
}

/** entrance is where a token is entered. It is kept until this tab is closed. */
function entrance() {
  return h('section', { class: 'entrance' },
    h('h2', null, 'Who are you?'),
    h('p', null, token() && state.refusal
      ? 'The broker does not take this token: it may have ended, or be of another device.'
      : 'This broker shows its figures to those it knows.'),
    h('form', { onsubmit: enter },
      h('label', { for: 'token' }, 'Token'),
      h('input', { id: 'token', name: 'token', type: 'password', autocomplete: 'off', required: true, spellcheck: 'false' }),
      h('button', { type: 'submit' }, 'Show the figures')),
    h('p', { class: 'quiet' }, 'It stays in this tab. “wayside token create” makes one.'))
}

function enter(event) {
  event.preventDefault()
  setToken(new FormData(event.target).get('token'))
  event.target.reset()
  Object.assign(state, { entering: false, refusal: undefined, status: undefined, pages: {} })
  draw()
  look()
}

function leave() {
  setToken('')
  Object.assign(state, { entering: !state.entering, status: undefined, pages: {} })
  draw()
  document.getElementById('token')?.focus()
  look()
}

addEventListener('hashchange', () => {
  state.refusal = undefined
  state.entering = false
  draw()
  scrollTo(0, 0)
  main.focus({ preventScroll: true })
  look()
})
document.addEventListener('visibilitychange', () => (document.hidden ? clearTimeout(timer) : look()))
look()
