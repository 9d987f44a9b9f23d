// The page of the whole broker: uplink, topics, subscriptions that lie behind, disk, and what runs.

import { ask, time } from './broker.js'
import { clock, count, day, duration, number, rate, shortName, size } from './format.js'
import { h } from './render.js'

const want = { search: '', sort: 'backlog', from: 0 }

export function load() {
  return ask(`admin/v2/wayside/topics?${new URLSearchParams(want)}`)
}

export function view(state) {
  const { status, access } = state
  return [
    !access.super && h('p', { class: 'notice' }, `${access.role || 'Who shows no token'} may see the topics below. Uplink and disk are for superusers.`),
    status && uplink(status.sections?.uplink),
    topics(state),
    status && lags(status.topics),
    status && disk(status),
    status && about(status),
  ]
}

/** section is a part of the page with its name. */
const section = (id, title, ...kids) => h('section', { 'aria-labelledby': id }, h('h2', { id }, title), kids)

/** facts are figures with their names, what is to be said of them, and how much of what there is they are. */
export const facts = (...list) => h('dl', { class: 'facts' }, list.filter(Boolean).map(([name, value, more, part]) =>
  h('div', null, h('dt', null, name), h('dd', null, value, more && h('small', null, more), part))))

const bar = (name, part, all) => h('progress', { 'aria-label': name, max: all, value: Math.min(part, all) })

export const states = {
  off: 'Off', idle: 'Nothing to send', connecting: 'Connecting', connected: 'Connected, sending', 'backing off': 'No connection',
  refused: 'Refused by the cloud', waiting: 'Waiting', paused: 'Paused',
}

function uplink(up) {
  if (!up) return null
  if (up.state === 'off') {
    return section('uplink', 'Uplink', h('p', { class: 'quiet' }, 'Off: messages stay here. “uplink” in the configuration brings them to a cloud.'))
  }
  const { dataCap } = up
  return section('uplink', 'Uplink',
    h('p', { class: 'name' },
      h('strong', null, states[up.state] ?? up.state), up.since && ` since ${clock(up.since)}`, h('span', { class: 'quiet' }, ` to ${up.url}`)),
    up.reason && !['backing off', 'refused'].includes(up.state) && h('p', null, up.reason), // else it is at the top
    facts(
      ['Waiting', number(up.backlog), `${up.backlog === 1 ? 'message' : 'messages'}, ${size(up.backlogBytes)}`],
      ['Oldest waits for', up.backlog > 0 ? duration(up.oldestSeconds) : '–'],
      ['Sending', `${size(up.bytesPerSecond)}/s`, up.rateLimit > 0 && `of at most ${size(up.rateLimit)}/s`],
      up.backlog === 0 ? ['All sent in', '–']
        : up.drainSeconds ? ['All sent in', `about ${duration(up.drainSeconds)}`]
          : ['All sent in', 'not known', 'nothing goes out now'],
      dataCap.monthly > 0 && [
        'Data this month', size(dataCap.spent), `of ${size(dataCap.monthly)}, until ${day(dataCap.monthEnds)}`,
        bar('Data used this month', dataCap.spent, dataCap.monthly),
      ],
      dataCap.schedule && ['Used at', dataCap.schedule],
    ),
    up.byRoute.length > 1 && table('Routes', ['Route', 'State', '#Waiting', '#Size'],
      up.byRoute.map((r) => [r.name, states[r.state] ?? r.state, number(r.backlog), size(r.backlogBytes)])))
}

/** table has a caption for those who do not see the title. '#' marks columns of figures, '-' those that a phone leaves out. */
export function table(caption, columns, rows, sorting) {
  const kinds = columns.map((c) => [/^-?#/.test(c) && 'figure', /^#?-/.test(c) && 'wide'].filter(Boolean).join(' ') || null)
  return h('table', null, h('caption', null, caption),
    h('thead', null, h('tr', null, columns.map((c, i) => {
      const name = c.replace(/^[#-]+/, '')
      return h('th', { scope: 'col', class: kinds[i], 'aria-sort': sorting?.now(i) },
        sorting?.can(i) ? h('button', { type: 'button', 'data-name': `sort ${i}`, onclick: () => sorting.by(i) }, name) : name)
    }))),
    h('tbody', null, rows.map((row) => h('tr', null, row.map((cell, i) => h(i ? 'td' : 'th', { class: kinds[i], scope: i ? null : 'row' }, cell))))))
}

export const topicLink = (name, of = '') => h('a', { class: 'name', 'data-name': of + name, href: `#/topic/${encodeURIComponent(name)}` }, shortName(name))

const onPage = 20

let placed = {} // rows as they were last put in order, by table

/** steady leaves rows where they are for a while, as long as they are the same: what a finger is about to touch does not move. */
function steady(of, list, name) {
  const { names = [], at = 0 } = placed[of] ?? {}
  const place = new Map(names.map((n, i) => [n, i]))
  if (Date.now() - at < 20000 && list.length === names.length && list.every((row) => place.has(name(row)))) {
    return [...list].sort((a, b) => place.get(name(a)) - place.get(name(b)))
  }
  placed[of] = { names: list.map(name), at: Date.now() }
  return list
}

const orders = ['name', 'in', 'out', 'backlog', 'stored']

function topics({ more, again, draw }) {
  const change = (part) => {
    Object.assign(want, { from: 0 }, part)
    placed = {}
    draw()
    again()
  }
  const end = more.from + more.topics.length
  const several = more.total > more.topics.length
  const page = (name, from, can) => h('button', { type: 'button', 'aria-disabled': String(!can), onclick: () => can && change({ from }) }, name)
  return section('topics', 'Topics',
    h('form', { class: 'search', role: 'search', onsubmit: (e) => e.preventDefault() },
      h('label', { for: 'search' }, 'Search'),
      h('input', {
        id: 'search', type: 'search', autocomplete: 'off', spellcheck: 'false', maxlength: 200, placeholder: 'Search', value: want.search,
        oninput: (e) => change({ search: e.target.value.trim() }),
      }),
      h('p', { class: 'quiet', role: 'status' }, several ? `${number(more.from + 1)}–${number(end)} of ${number(more.total)}` : count(more.total, 'topic'))),
    more.total === 0 && h('p', { class: 'empty' },
      want.search ? `No topic has “${want.search}” in its name.` : 'There is no topic yet. The first message to one makes it.'),
    more.total > 0 && table('Topics', ['Topic', '#In/s', '#-Out/s', '#Backlog', '#-Stored', '#-Last message'],
      steady('topics', more.topics, (t) => t.name).map((t) => [
        topicLink(t.name), some(t.rateIn, rate), some(t.rateOut, rate), some(t.backlogBytes, size), some(t.storedBytes, size), ago(t.lastAppend),
      ]),
      {
        can: (i) => i < orders.length,
        now: (i) => (orders[i] === want.sort ? (i ? 'descending' : 'ascending') : null),
        by: (i) => change({ sort: orders[i] }),
      }),
    several && h('nav', { class: 'pages', 'aria-label': 'Pages of topics' },
      page('Previous', more.from - onPage, more.from > 0), page('Next', end, end < more.total)))
}

const some = (n, write) => (n > 0 ? write(n) : h('span', { class: 'quiet' }, '–'))

export function ago(at) {
  const seconds = (time - Date.parse(at)) / 1000
  return !at ? 'never' : seconds < 5 ? 'now' : `${duration(seconds)} ago`
}

/** reader says whose a subscription is. */
export const reader = (subscription) => subscription.replace(/^wayside\.uplink\./, 'to the cloud by route ')

function lags(topics) {
  // A few are always on their way to those who are there.
  const behind = topics.lags.filter((l) => l.consumers === 0 || l.backlog >= 10)
  return section('lags', 'Subscriptions that lie behind',
    behind.length === 0 ? h('p', { class: 'empty' }, 'None: everybody who reads is up to date.')
      : table('Subscriptions that lie behind', ['Topic and subscription', '#Lag', '#-Size', '#-Consumers'],
        steady('lags', behind, (l) => `${l.subscription} ${l.topic}`).map((l) => [
          [topicLink(l.topic, `${l.subscription} `), h('small', { class: 'name' }, reader(l.subscription))],
          number(l.backlog), size(l.backlogBytes), l.consumers || 'none',
        ])))
}

function disk({ disk: d, sections }) {
  const data = sections?.data
  const [pace, years] = [data?.writtenPerDay, Math.floor(data?.flashYears)]
  return section('disk', 'Disk',
    facts(
      ['Not acknowledged', size(d.liveBytes), d.quota > 0 && `of ${size(d.quota)}`, d.quota > 0 && bar('Storage in use', d.liveBytes, d.quota)],
      ['Files', size(d.fileBytes), d.fileLimit > 0 && `of ${size(d.fileLimit)}`],
      data && ['Free', size(data.free), `on ${data.fileSystem}`],
      pace && ['Written a day', size(pace), 'by all programs'],
      pace && ['A flash card lasts', years >= 20 ? 'over 20 years' : years < 1 ? 'under a year' : `about ${count(years, 'year')}`, `at this pace, if it bears ${size(data.flashTbw)}`],
    ))
}

function about(s) {
  return section('about', 'This broker', facts(
    ['Version', s.version],
    ['Running for', duration(s.uptimeSeconds), `It is ${clock(s.time)} there`],
    s.topics.clients >= 0 && ['Clients', number(s.topics.clients), `${count(s.topics.producers, 'producer')}, ${count(s.topics.consumers, 'consumer')}`],
    ['Messages in', `${rate(s.topics.rateIn)}/s`, `${rate(s.topics.rateOut)}/s out`],
    ['Memory', size(s.memory.heap + s.memory.stacks)],
  ))
}
