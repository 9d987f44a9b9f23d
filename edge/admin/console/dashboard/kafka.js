// The Kafka page: totals, and the consumer groups with their members and lag. Clients choose the names, so they are
// untrusted.

import { count, duration, number, size } from './format.js'
import { problemList, reported } from './health.js'
import { h } from './render.js'
import { badge, empty, figures, heading, pager, section, table, untrusted } from './ui.js'

export const page = { label: 'Kafka', link: 'Show Kafka groups', codes: /^kafka_/, parent: 'clients' }

export const clientsFigure = (kafka) => [
  'Kafka groups',
  number(kafka.groups?.length ?? 0),
  h('a', { href: '#/kafka' }, 'Members and lag'),
]

const pageSize = 20
const shownPerGroup = 4

// The states are Kafka's.
const states = {
  Stable: ['ok', 'Stable'],
  Empty: ['off', 'No members'],
  PreparingRebalance: ['info', 'Rebalancing'],
  CompletingRebalance: ['info', 'Rebalancing'],
}

let from = 0

export function view({ status, draw }) {
  const kafka = status.sections?.kafka

  return [
    h('nav', { class: 'back', 'aria-label': 'Breadcrumb' }, h('a', { href: '#/clients' }, '← Clients')),
    heading('Kafka'),
    problemList(reported(status).filter((p) => p.page === 'kafka')),
    kafka ? [totals(kafka), groupSection(kafka.groups ?? [], draw)] : listenerOff(),
  ]
}

const listenerOff = () =>
  section(
    'no-kafka',
    'The Kafka listener is off',
    h(
      'p',
      null,
      'To accept Kafka clients, set listen.kafka and restart the broker. The lean build has no Kafka listener.',
    ),
  )

const totals = (k) =>
  figures(
    ['Connections', number(k.connections)],
    ['Records received', number(k.recordsIn), size(k.bytesIn)],
    ['Records sent', number(k.recordsOut), size(k.bytesOut)],
    ['Refused', number(k.refused), `${number(k.malformed)} malformed`],
    k.skippedEntries > 0 && ['Skipped entries', number(k.skippedEntries), 'chunked or encrypted'],
  )

function groupSection(groups, draw) {
  if (from >= groups.length) {
    from = 0 // the groups of this page are gone
  }

  const shown = groups.slice(from, from + pageSize)
  const go = (to) => {
    from = to
    draw()
  }

  return section(
    'groups',
    'Consumer groups',
    groups.length === 0
      ? empty('No Kafka client has joined a group or committed an offset.')
      : table('Consumer groups', ['Group', 'State', '-Members', '-Offsets', '#Lag'], shown.map(row)),
    pager('Pages of groups', { from, total: groups.length }, shown.length, pageSize, go),
  )
}

/** first shows the first items of a list, each on a line, and counts the others. */
const first = (list, show) => [
  list.slice(0, shownPerGroup).map((item) => h('div', null, show(item))),
  list.length > shownPerGroup && h('small', null, `and ${number(list.length - shownPerGroup)} more`),
]

function row(g) {
  const members = g.members ?? []
  const offsets = [...(g.offsets ?? [])].sort((a, b) => b.lag - a.lag)

  return [
    [untrusted(g.name), members.length > 0 && h('small', null, count(members.length, 'member'))],
    [
      badge(...(states[g.state] ?? ['info', g.state])),
      g.expiresInSeconds > 0 && h('small', null, `expires in ${duration(g.expiresInSeconds)}`),
    ],
    first(members, (m) => [untrusted(m.clientId || m.id, 60), h('small', null, m.address)]),
    first(offsets, (o) => [
      untrusted(o.topic, 60),
      h('small', null, `partition ${o.partition} at ${number(o.offset)}, lag ${number(o.lag)}`),
    ]),
    number(offsets.reduce((sum, o) => sum + o.lag, 0)),
  ]
}
