// The Topics page: the table of topics, and the subscriptions that lag.

import { request } from './broker.js'
import { count, number, rate, size } from './format.js'
import { h } from './render.js'
import { ago, heading, section, subscriptionLabel, table, topicLink } from './ui.js'

const query = { search: '', sort: 'backlog', from: 0 }

export function load() {
  return request(`admin/v2/wayside/topics?${new URLSearchParams(query)}`)
}

export function view(state) {
  const { status, access } = state
  return [
    heading('Topics'),
    !access.superuser && h('p', { class: 'notice' }, `Showing the topics that ${access.role || 'the anonymous role'} may use.`),
    topics(state),
    status && lags(status.topics),
  ]
}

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
  return section('topics', 'All topics',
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
