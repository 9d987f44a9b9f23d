// The Topics page: the components' own topic names, and a table with the activity, backlog and cloud state of every topic.

import { request } from './broker.js'
import { sparkline } from './chart.js'
import * as components from './components.js'
import { count, number, rate, size } from './format.js'
import { h } from './render.js'
import * as sensor from './sensor.js'
import { ago, badge, button, callout, heading, pager, table, topicLink } from './ui.js'

const pageSize = 20
const query = { search: '', sort: 'backlog', from: 0 }
const sortKeys = ['name', 'in', null, 'backlog'] // by column

/** ownTopics returns those of each running component that has any. Only a superuser has a status. */
export const ownTopics = (status) =>
  Object.entries(components)
    .filter(([name, c]) => c.ownTopics && status?.sections?.[name])
    .map(([, c]) => c.ownTopics)

/** connectLinks leads to the components' instructions for a new device. */
export const connectLinks = () => Object.values(components).map((c) => c.ownTopics?.link)

export const title = () => sensor.selected()?.key || undefined

export async function load(key, access, status) {
  const [page, selected, ...own] = await Promise.all([
    request(`admin/v2/wayside/topics?${new URLSearchParams(query)}`),
    sensor.load(access, ownTopics(status).length > 0),
    ...ownTopics(status).map(async (source) => ({ source, data: await source.load(query.search) })),
  ])

  return { ...page, selected, own }
}

export const cloudStates = {
  synced: ['ok', 'Synced'],
  pending: ['info', 'Pending'],
  buffering: ['warning', 'Buffering'],
  failing: ['error', 'Failing'],
  local: ['off', 'Local only'],
}

export const cloudBadge = (topic) => badge(...cloudStates[topic.cloud])

export const backlog = (topic) => (topic.backlogEstimated ? '≈ ' : '') + number(topic.backlogMessages)

/** activity draws the messages per minute. It omits the current minute, which would look like a drop, unless there is no other. */
export function activity({ sparkline: minutes }) {
  const complete = minutes.slice(0, -1)
  const total = minutes.reduce((sum, n) => sum + n, 0)
  return (
    total > 0 &&
    sparkline(
      complete.some(Boolean) ? complete : minutes,
      `${count(total, 'message')} in the last ${minutes.length} minutes`,
    )
  )
}

let order = {} // the most recent order of the rows

/** stableOrder keeps the order of an unchanged set of rows for 20 seconds, so that a link does not move just before a click. */
function stableOrder(page) {
  const { names = [], at = 0 } = order
  const index = new Map(names.map((name, i) => [name, i]))
  if (page === order.ignored) {
    return page.topics
  }

  if (Date.now() - at < 20000 && page.topics.length === names.length && page.topics.every((t) => index.has(t.name))) {
    return [...page.topics].sort((a, b) => index.get(a.name) - index.get(b.name))
  }

  order = { names: page.topics.map((t) => t.name), at: Date.now() }
  return page.topics
}

export function view({ data: page, access, status, refresh, draw }) {
  const change = (part) => {
    Object.assign(query, { from: 0 }, part)
    order = { ignored: page } // it answers the previous query
    draw()
    refresh()
  }

  const shown = page.topics.length
  const total = h(
    'p',
    { class: 'muted', role: 'status' },
    page.total > shown
      ? `${number(page.from + 1)}–${number(page.from + shown)} of ${number(page.total)}`
      : count(page.total, 'topic'),
  )

  const searchForm = h(
    'form',
    { class: 'search', role: 'search', onsubmit: (e) => e.preventDefault() },
    h('label', { for: 'search' }, 'Search'),
    h('input', {
      id: 'search',
      type: 'search',
      autocomplete: 'off',
      autocapitalize: 'none',
      spellcheck: 'false',
      maxlength: 200,
      value: query.search,
      placeholder: page.own[0]?.source.searchHint ?? 'Search',
      oninput: (e) => change({ search: e.target.value.trim() }),
    }),
    page.own.length === 0 && total,
  )

  return [
    heading('Topics', access.superuser && connectLinks()),
    h(
      'div',
      { class: 'explorer' },
      page.own.length > 0 &&
        h(
          'div',
          { class: 'names' },
          searchForm,
          page.own.map(({ source, data }) => source.view(data, { refresh, draw })),
        ),
      (page.own.length > 0 || sensor.selected()) && sensor.view(page.selected, { access, refresh, draw }),
    ),
    h(
      'div',
      { class: 'notes' },
      !access.superuser && h('p', null, `Showing the topics that ${access.role || 'the anonymous role'} may use.`),
      page.silentKeys > 0 &&
        callout(
          'warning',
          h(
            'div',
            { class: 'heading' },
            h(
              'p',
              { class: 'name' },
              `${count(page.silentKeys, 'expected sensor')} ${page.silentKeys === 1 ? 'is' : 'are'} silent.`,
            ),
            button('Show silent keys first', () => change({ sort: query.sort === 'silent' ? 'backlog' : 'silent' }), {
              'aria-pressed': String(query.sort === 'silent'),
            }),
          ),
        ),
    ),
    h(
      'section',
      { class: 'topics', 'aria-labelledby': 'topics' },
      page.own.length > 0
        ? h('div', { class: 'heading' }, h('h2', { id: 'topics' }, 'Stored topics'), total)
        : [h('h2', { id: 'topics', class: 'hidden' }, 'All topics'), searchForm],
      page.total === 0
        ? h(
            'p',
            { class: 'empty name' },
            query.search
              ? `No topics match “${query.search}”.`
              : 'No topics yet. Publishing a message creates its topic.',
          )
        : table('Topics', ['Topic', '#-Messages/s', '-Last value', '#Backlog', 'Cloud'], stableOrder(page).map(row), {
            sortable: (i) => Boolean(sortKeys[i]),
            direction: (i) => (sortKeys[i] === query.sort ? (i ? 'descending' : 'ascending') : null),
            sortBy: (i) => change({ sort: sortKeys[i] }),
          }),
      pager('Pages of topics', page, shown, pageSize, (from) => change({ from })),
    ),
  ]
}

const dash = h('span', { class: 'muted' }, '–')

function row(t) {
  const last = [
    t.lastValue && h('code', { class: 'value' }, t.lastValue),
    t.lastAppend && h('small', null, ago(t.lastAppend)),
  ]

  return [
    [
      topicLink(t.name),
      ' ',
      t.silentKeys > 0 && badge('warning', `${number(t.silentKeys)} silent`),
      h('div', { class: 'narrow' }, last),
    ],
    [activity(t), h('span', { class: 'rate' }, t.rateIn > 0 ? rate(t.rateIn) : dash)],
    t.lastValue || t.lastAppend ? last : dash,
    t.backlogMessages > 0 ? [backlog(t), h('small', null, size(t.backlogBytes))] : dash,
    cloudBadge(t),
  ]
}
