// The overview page: uplink, MQTT, topics, lagging subscriptions, disk and process.

import { request, brokerTime } from './broker.js'
import { clock, count, day, duration, number, rate, shortName, size } from './format.js'
import { h } from './render.js'

const query = { search: '', sort: 'backlog', from: 0 }

export function load() {
  return request(`admin/v2/wayside/topics?${new URLSearchParams(query)}`)
}

export function view(state) {
  const { status, access } = state
  return [
    !access.superuser && h('p', { class: 'notice' }, `Showing the topics that ${access.role || 'the anonymous role'} may use. Uplink and disk require a superuser.`),
    status && uplink(status.sections?.uplink),
    status && mqtt(status.sections?.mqtt),
    topics(state),
    status && lags(status.topics),
    status && disk(status),
    status && about(status),
  ]
}

const section = (id, title, ...children) => h('section', { 'aria-labelledby': id }, h('h2', { id }, title), children)

/** figures lays out items of the form [name, value, note, extra element]. It skips falsy items. */
export const figures = (...list) => h('dl', { class: 'figures' }, list.filter(Boolean).map(([name, value, note, extra]) =>
  h('div', null, h('dt', null, name), h('dd', null, value, note && h('small', null, note), extra))))

const bar = (name, part, all) => h('progress', { 'aria-label': name, max: all, value: Math.min(part, all) })

export const stateLabels = {
  off: 'Off', idle: 'Idle', connecting: 'Connecting', connected: 'Connected', 'backing off': 'Offline',
  refused: 'Rejected by the cloud', waiting: 'Waiting', paused: 'Paused',
}

function uplink(up) {
  if (!up) return null
  if (up.state === 'off') {
    return section('uplink', 'Uplink', h('p', { class: 'muted' }, 'Off. To forward messages to a cloud, configure “uplink”.'))
  }
  const { dataCap } = up
  return section('uplink', 'Uplink',
    h('p', { class: 'name' },
      h('strong', null, stateLabels[up.state] ?? up.state), up.since && ` since ${clock(up.since)}`, h('span', { class: 'muted' }, ` to ${up.url}`)),
    up.reason && !['backing off', 'refused'].includes(up.state) && h('p', null, up.reason), // the health banner shows those reasons
    figures(
      ['Backlog', number(up.backlog), `${up.backlog === 1 ? 'message' : 'messages'}, ${size(up.backlogBytes)}`],
      ['Oldest message', up.backlog > 0 ? duration(up.oldestSeconds) : '–'],
      ['Send rate', `${size(up.bytesPerSecond)}/s`, up.rateLimit > 0 && `limit ${size(up.rateLimit)}/s`],
      up.backlog === 0 ? ['Time to drain', '–']
        : up.drainSeconds ? ['Time to drain', `about ${duration(up.drainSeconds)}`]
          : ['Time to drain', 'unknown', 'not sending'],
      dataCap.monthly > 0 && [
        'Data this month', size(dataCap.spent), `of ${size(dataCap.monthly)}, until ${day(dataCap.monthEnds)}`,
        bar('Data used this month', dataCap.spent, dataCap.monthly),
      ],
      dataCap.schedule && ['Schedule', dataCap.schedule],
    ),
    up.byRoute.length > 1 && table('Routes', ['Route', 'State', '#Backlog', '#Size'],
      up.byRoute.map((r) => [r.name, stateLabels[r.state] ?? r.state, number(r.backlog), size(r.backlogBytes)])))
}

const sum = (numbers) => numbers.reduce((a, b) => a + b, 0)

export const mqttFigures = (m) => figures(
  ['Connections', number(m.connections), `${count(m.sessions, 'session')}, ${number(m.persistentSessions)} persistent`],
  ['Received', number(sum(m.received)), `${number(sum(m.sent))} sent`],
  ['Queued', number(m.queuedMessages), `${size(m.queuedBytes)} of ${size(m.queueQuota)}`, bar('Queue quota in use', m.queuedBytes, m.queueQuota)],
  ['Retained', number(m.retainedMessages), `${size(m.retainedBytes)} of ${size(m.retainedQuota)}`, bar('Retained quota in use', m.retainedBytes, m.retainedQuota)],
  ['Dropped', number(sum(Object.values(m.dropped))), 'since the start'],
  m.held > 0 && ['Held', number(m.held), 'until the store has space'],
)

const mqtt = (m) => m && section('mqtt', 'MQTT', mqttFigures(m), h('p', { class: 'notice' }, h('a', { href: '#/mqtt' }, 'MQTT sessions')))

/** table has a caption for screen readers. In a column name, the prefix '#' marks numbers and '-' hides the column on phones. */
export function table(caption, columns, rows, sorting) {
  const classes = columns.map((c) => [/^-?#/.test(c) && 'numeric', /^#?-/.test(c) && 'wide'].filter(Boolean).join(' ') || null)
  return h('table', null, h('caption', null, caption),
    h('thead', null, h('tr', null, columns.map((c, i) => {
      const name = c.replace(/^[#-]+/, '')
      return h('th', { scope: 'col', class: classes[i], 'aria-sort': sorting?.direction(i) },
        sorting?.sortable(i) ? h('button', { type: 'button', 'data-name': `sort ${i}`, onclick: () => sorting.sortBy(i) }, name) : name)
    }))),
    h('tbody', null, rows.map((row) => h('tr', null, row.map((cell, i) => h(i ? 'td' : 'th', { class: classes[i], scope: i ? null : 'row' }, cell))))))
}

export const topicLink = (name, keyPrefix = '') => h('a', { class: 'name', 'data-name': keyPrefix + name, href: `#/topic/${encodeURIComponent(name)}` }, shortName(name))

const pageSize = 20

let rowOrders = {} // the most recent row order of each table

/** stableOrder keeps the order of an unchanged set of rows for 20 seconds, so that a link does not move just before a click. */
function stableOrder(tableId, list, name) {
  const { names = [], at = 0 } = rowOrders[tableId] ?? {}
  const index = new Map(names.map((n, i) => [n, i]))
  if (Date.now() - at < 20000 && list.length === names.length && list.every((row) => index.has(name(row)))) {
    return [...list].sort((a, b) => index.get(name(a)) - index.get(name(b)))
  }
  rowOrders[tableId] = { names: list.map(name), at: Date.now() }
  return list
}

const sortKeys = ['name', 'in', 'out', 'backlog', 'stored']

function topics({ data: page, refresh, draw }) {
  const change = (part) => {
    Object.assign(query, { from: 0 }, part)
    rowOrders = {}
    draw()
    refresh()
  }
  const end = page.from + page.topics.length
  const paged = page.total > page.topics.length
  const pageButton = (name, from, enabled) => h('button', { type: 'button', 'aria-disabled': String(!enabled), onclick: () => enabled && change({ from }) }, name)
  return section('topics', 'Topics',
    h('form', { class: 'search', role: 'search', onsubmit: (e) => e.preventDefault() },
      h('label', { for: 'search' }, 'Search'),
      h('input', {
        id: 'search', type: 'search', autocomplete: 'off', spellcheck: 'false', maxlength: 200, placeholder: 'Search', value: query.search,
        oninput: (e) => change({ search: e.target.value.trim() }),
      }),
      h('p', { class: 'muted', role: 'status' }, paged ? `${number(page.from + 1)}–${number(end)} of ${number(page.total)}` : count(page.total, 'topic'))),
    page.total === 0 && h('p', { class: 'empty' },
      query.search ? `No topics match “${query.search}”.` : 'No topics yet. Publishing a message creates its topic.'),
    page.total > 0 && table('Topics', ['Topic', '#In/s', '#-Out/s', '#Backlog', '#-Stored', '#-Last message'],
      stableOrder('topics', page.topics, (t) => t.name).map((t) => [
        topicLink(t.name), orDash(t.rateIn, rate), orDash(t.rateOut, rate), orDash(t.backlogBytes, size), orDash(t.storedBytes, size), ago(t.lastAppend),
      ]),
      {
        sortable: (i) => i < sortKeys.length,
        direction: (i) => (sortKeys[i] === query.sort ? (i ? 'descending' : 'ascending') : null),
        sortBy: (i) => change({ sort: sortKeys[i] }),
      }),
    paged && h('nav', { class: 'pages', 'aria-label': 'Pages of topics' },
      pageButton('Previous', page.from - pageSize, page.from > 0), pageButton('Next', end, end < page.total)))
}

const orDash = (n, format) => (n > 0 ? format(n) : h('span', { class: 'muted' }, '–'))

export function ago(at) {
  const seconds = (brokerTime - Date.parse(at)) / 1000
  return !at ? 'never' : seconds < 5 ? 'now' : `${duration(seconds)} ago`
}

/** subscriptionLabel shows the uplink's subscriptions by their route. */
export const subscriptionLabel = (subscription) => subscription.replace(/^wayside\.uplink\./, 'uplink route ')

function lags(topics) {
  // A subscription with consumers always has a few messages in flight.
  const lagging = topics.lags.filter((l) => l.consumers === 0 || l.backlog >= 10)
  return section('lags', 'Lagging subscriptions',
    lagging.length === 0 ? h('p', { class: 'empty' }, 'All subscriptions are up to date.')
      : table('Lagging subscriptions', ['Topic and subscription', '#Lag', '#-Size', '#-Consumers'],
        stableOrder('lags', lagging, (l) => `${l.subscription} ${l.topic}`).map((l) => [
          [topicLink(l.topic, `${l.subscription} `), h('small', { class: 'name' }, subscriptionLabel(l.subscription))],
          number(l.backlog), size(l.backlogBytes), l.consumers || 'none',
        ])))
}

function disk({ disk: d, sections }) {
  const data = sections?.data
  const [perDay, years] = [data?.writtenPerDay, Math.floor(data?.flashYears)]
  return section('disk', 'Disk',
    figures(
      ['Unacknowledged', size(d.liveBytes), d.quota > 0 && `of ${size(d.quota)}`, d.quota > 0 && bar('Storage in use', d.liveBytes, d.quota)],
      ['Files', size(d.fileBytes), d.fileLimit > 0 && `of ${size(d.fileLimit)}`],
      data && ['Free', size(data.free), `on ${data.fileSystem}`],
      perDay && ['Written per day', size(perDay), 'by all programs'],
      perDay && ['Flash lifetime', years >= 20 ? 'over 20 years' : years < 1 ? 'under a year' : `about ${count(years, 'year')}`, `at this rate, if rated for ${size(data.flashTbw)}`],
    ))
}

function about(s) {
  const http = s.sections?.http
  return section('about', 'Broker', figures(
    ['Version', s.version],
    ['Uptime', duration(s.uptimeSeconds), `device time ${clock(s.time)}`],
    s.topics.clients >= 0 && ['Clients', number(s.topics.clients), `${count(s.topics.producers, 'producer')}, ${count(s.topics.consumers, 'consumer')}`],
    http && ['HTTP clients', number(http.connections), `${count(http.messages, 'message')}, ${count(http.failures, 'failed request')}`],
    ['Messages in', `${rate(s.topics.rateIn)}/s`, `${rate(s.topics.rateOut)}/s out`],
    ['Memory', size(s.memory.heap + s.memory.stacks)],
  ))
}
