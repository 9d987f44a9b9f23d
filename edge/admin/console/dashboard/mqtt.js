// The MQTT page: totals, and the sessions with a button to delete one. Clients choose their IDs and filters, so both are untrusted.

import { HTTPError, request } from './broker.js'
import { count, duration, number, size } from './format.js'
import { h } from './render.js'
import { ago, bar, figures, table } from './ui.js'

const path = 'admin/v2/wayside/mqtt/sessions'
const pageSize = 20
const shownFilters = 5

// Sorted by client ID at first, so that rows keep their place.
const query = { search: '', sort: 'id', from: 0, n: pageSize }
let confirming // the client ID whose deletion awaits confirmation
let outcome // of the latest deletion

export const title = () => 'MQTT'

export async function load() {
  const page = await request(`${path}?${new URLSearchParams(query)}`)
  if (page.sessions.length > 0 || query.from === 0) return page
  query.from = 0 // the sessions of this page have ended
  return load()
}

const shorten = (text) => (text.length > 80 ? `${text.slice(0, 80)}…` : text)
const untrusted = (text) => h('span', { class: 'name' }, shorten(text))

const sum = (numbers) => numbers.reduce((a, b) => a + b, 0)

export const mqttFigures = (m) => figures(
  ['Connections', number(m.connections), `${count(m.sessions, 'session')}, ${number(m.persistentSessions)} persistent`],
  ['Received', number(sum(m.received)), `${number(sum(m.sent))} sent`],
  ['Queued', number(m.queuedMessages), `${size(m.queuedBytes)} of ${size(m.queueQuota)}`, bar('Queue quota in use', m.queuedBytes, m.queueQuota)],
  ['Retained', number(m.retainedMessages), `${size(m.retainedBytes)} of ${size(m.retainedQuota)}`, bar('Retained quota in use', m.retainedBytes, m.retainedQuota)],
  ['Dropped', number(sum(Object.values(m.dropped))), 'since the start'],
  m.held > 0 && ['Held', number(m.held), 'until the store has space'],
)

export function view({ data: page, status, refresh, draw }) {
  const change = (part) => {
    Object.assign(query, { from: 0 }, part)
    confirming = outcome = undefined
    draw()
    refresh()
  }
  const end = page.from + page.sessions.length
  const paged = page.total > page.sessions.length
  const pageButton = (name, from, enabled) => h('button', { type: 'button', 'aria-disabled': String(!enabled), onclick: () => enabled && change({ from }) }, name)
  const sortKeys = { 0: 'id', 3: 'backlog' }
  return [
    h('nav', { class: 'back', 'aria-label': 'Breadcrumb' }, h('a', { href: '#/clients' }, '← Clients')),
    h('h1', null, 'MQTT'),
    status?.sections?.mqtt && mqttFigures(status.sections.mqtt),
    h('section', { 'aria-labelledby': 'sessions' }, h('h2', { id: 'sessions' }, 'Sessions'),
      h('form', { class: 'search', role: 'search', onsubmit: (e) => e.preventDefault() },
        h('label', { for: 'client' }, 'Search client IDs'),
        h('input', {
          id: 'client', key: 'client', type: 'search', autocomplete: 'off', spellcheck: 'false', maxlength: 200, placeholder: 'Search client IDs', value: query.search,
          oninput: (e) => change({ search: e.target.value.trim() }),
        }),
        h('p', { class: 'muted', role: 'status' }, paged ? `${number(page.from + 1)}–${number(end)} of ${number(page.total)}` : count(page.total, 'session'))),
      h('div', { role: 'status' }, confirmation(refresh, draw)),
      page.total === 0 && h('p', { class: 'empty' }, query.search ? `No client IDs match “${query.search}”.` : 'No MQTT client has a session.'),
      page.total > 0 && table('Sessions', ['Client', '-Filters', '-Last seen', '#Backlog', '#-Dropped', '#Action'], page.sessions.map((s) => row(s, draw)), {
        sortable: (i) => i in sortKeys,
        direction: (i) => (sortKeys[i] === query.sort ? (i ? 'descending' : 'ascending') : null),
        sortBy: (i) => change({ sort: sortKeys[i] }),
      }),
      paged && h('nav', { class: 'pages', 'aria-label': 'Pages of sessions' },
        pageButton('Previous', Math.max(0, page.from - pageSize), page.from > 0), pageButton('Next', end, end < page.total))),
  ]
}

function row(s, draw) {
  const state = s.connected ? 'connected' : s.expiresIn ? `offline, expires in ${duration(s.expiresIn)}` : 'offline'
  const filters = s.filters.slice(0, shownFilters)
  const ask = () => {
    confirming = s.clientId
    outcome = undefined
    draw()
    document.getElementById('keep').focus()
  }
  return [
    [untrusted(s.clientId), h('small', { class: 'name' }, [state, s.address, s.protocol && `MQTT ${s.protocol}`, s.role && `role ${shorten(s.role)}`].filter(Boolean).join(' · '))],
    [filters.map((f) => h('div', null, untrusted(f))), s.subscriptions > filters.length && h('small', null, `and ${number(s.subscriptions - filters.length)} more`)],
    s.lastSeen ? ago(new Date(s.lastSeen).toISOString()) : 'unknown',
    [number(s.backlog), s.backlogBytes > 0 && h('small', null, size(s.backlogBytes))],
    number(s.dropped),
    h('button', { type: 'button', class: 'plain', 'data-name': `delete ${s.clientId}`, 'aria-label': `Delete ${shorten(s.clientId)}`, onclick: ask }, 'Delete'),
  ]
}

/** confirmation names the session outside the table, because an update can move another session under the pointer. */
function confirmation(refresh, draw) {
  if (confirming === undefined) return outcome && h('p', { class: outcome.failed ? 'failed' : null }, outcome.text)
  const clientId = confirming
  const close = (result) => {
    confirming = undefined
    outcome = result
    draw()
    document.getElementById('client')?.focus({ preventScroll: true })
  }
  const remove = async () => {
    close({ text: 'Deleting…' })
    try {
      await request(`${path}/delete`, { post: { clientId } })
      outcome = { text: ['Deleted the session of ', untrusted(clientId), '.'] }
    } catch (error) {
      outcome = { text: error instanceof HTTPError ? error.message : 'The broker did not respond. The session may have been deleted.', failed: true }
    }
    refresh()
  }
  return h('div', { class: 'callout warning confirm' },
    h('p', null, 'Delete the session of ', h('strong', null, untrusted(clientId)), '? Its subscriptions and queued messages are lost, and the client is disconnected.'),
    h('div', { class: 'pages' },
      h('button', { type: 'button', id: 'keep', onclick: () => close() }, 'Cancel'), h('button', { type: 'button', onclick: remove }, 'Delete session')))
}
