// The Overview page: the path from the devices through the buffer to the cloud, the problems, and the last hour.

import { count, estimate, number, rate, size } from './format.js'
import { diskIsLow, fillsSoon, problemList, problems } from './health.js'
import { backlogChart, bandKey, eventList, fetchHistory, messageChart } from './history.js'
import { h } from './render.js'
import { bufferOutlook } from './system.js'
import { cloudStates, ownTopics } from './topics.js'
import { badge, bar, heading, icon, section } from './ui.js'
import { isLingering, linkState, since } from './uplink.js'

const shownEvents = 5

export async function load(key, access, status) {
  if (!access.superuser) {
    return null
  }

  const [history, ...ownSummaries] = await Promise.all([
    fetchHistory('1h'),
    ...ownTopics(status).map((source) => source.summary()),
  ])

  return { ...history, ownSummaries }
}

export function view({ status, ready, access, data: history }) {
  if (!status) {
    return [
      heading(ready.ready ? 'The broker accepts messages' : 'Publishes are rejected'),
      problemList(problems(status, ready)),
      h(
        'section',
        null,
        h(
          'p',
          { class: 'name' },
          `${access.role} is not an administrator. The overview requires one. `,
          h('a', { href: '#/topics' }, `Show the topics that ${access.role || 'the anonymous role'} may use`),
          '.',
        ),
      ),
    ]
  }

  const up = status.sections.uplink
  const forwarding = !isHeld(up)
  return [
    heading(headline(status, up)),
    h(
      'div',
      { class: 'flow' },
      devices(status, history.ownSummaries),
      icon(status.ready ? 'arrow' : 'blocked'),
      buffer(status, up),
      icon(forwarding ? 'arrow' : 'blocked'),
      cloud(status, up),
    ),
    problemList(problems(status), true),
    h(
      'div',
      { class: 'columns' },
      section('messages', 'Messages per second', messageChart(history, 170)),
      section(
        'backlog',
        up.state === 'off' ? 'Buffer in use' : 'Waiting for the cloud',
        backlogChart(history, 170, up.state === 'off'),
      ),
    ),
    bandKey(history),
    section(
      'events',
      'Events of the last hour',
      eventList(history.events.slice(0, shownEvents)),
      h('p', { class: 'notice' }, h('a', { href: '#/history/24h' }, 'Show the last 24 hours')),
    ),
  ]
}

const isHeld = (up) => ['backing off', 'refused', 'waiting', 'paused'].includes(up.state)

/** isDraining distinguishes a backlog from the few messages that are always in flight. */
const isDraining = (up) => up.state === 'connected' && up.backlog > 0 && up.oldestSeconds > 10

function headline(status, up) {
  if (!status.ready) {
    return 'Publishes are rejected'
  }

  if (up.state === 'backing off') {
    return 'The cloud is offline: messages are buffered'
  }

  if (up.state === 'refused') {
    return 'The cloud rejects messages: they are buffered'
  }

  if (up.state === 'paused' || up.state === 'waiting') {
    return 'Forwarding is on hold: messages are buffered'
  }

  if (isDraining(up)) {
    return 'The backlog is draining to the cloud'
  }

  if (isLingering(up)) {
    return 'Data goes to the cloud in batches'
  }

  if (status.recent.in === 0) {
    return 'No messages are arriving right now'
  }

  return status.recent.forwarded > 0 ? 'Data is flowing to the cloud' : 'Data is arriving'
}

const stage = ({ name, symbol, href, level, label, value, unit }, ...notes) =>
  h(
    'section',
    { class: `stage ${level}`, 'aria-label': name },
    h('header', null, h('h2', null, h('a', { href }, icon(symbol), name)), badge(level, label)),
    h('p', { class: 'value' }, h('strong', null, value), ` ${unit}`),
    notes,
  )

const lead = (text) => h('p', { class: 'lead' }, text)
const note = (text) => h('small', { class: 'name' }, text)

function devices({ ready, recent, clients, topics }, ownSummaries) {
  const [level, label] = !ready
    ? ['error', 'Rejected']
    : clients?.recentlyRefused > 0
      ? ['warning', 'Some refused']
      : topics.silentKeys > 0
        ? ['warning', `${number(topics.silentKeys)} silent`]
        : recent.in > 0
          ? ['ok', 'Publishing']
          : ['off', 'Idle']

  return stage(
    {
      name: 'Devices',
      symbol: 'clients',
      href: '#/clients',
      level,
      label,
      value: rate(recent.in),
      unit: 'messages/s in',
    },
    lead(`${count(topics.messagesIn, 'message')} since the start`),
    // Devices that publish over HTTP need not stay connected, so zero clients is not a finding.
    note([
      clients?.total > 0 && `${count(clients.total, 'client')} connected · `,
      ownSummaries[0] ?? count(topics.count, 'topic'),
    ]),
  )
}

function buffer(status, up) {
  const { ready, disk, forecast } = status
  const capacity = disk.liveBytes + (forecast?.freeBytes ?? 0)
  const crowded = disk.liveBytes > 0.8 * capacity
  const dropping = status.problems.some((p) => p.code === 'quota_exceeded')
  const [level, label] = !ready
    ? ['error', status.problems.some((p) => p.code === 'storage_failed') ? 'Failed' : 'Full']
    : dropping
      ? ['error', 'Dropping']
      : diskIsLow(status) || crowded
        ? ['warning', crowded ? 'Nearly full' : 'Low disk space']
        : fillsSoon(status)
          ? ['warning', 'Filling']
          : isHeld(up) && up.backlog > 0
            ? cloudStates.buffering
            : ['ok', isDraining(up) ? 'Draining' : 'OK']

  const growth = forecast?.growthBytesPerSecond ?? 0
  return stage(
    {
      name: 'Buffer',
      symbol: 'buffer',
      href: '#/system',
      level,
      label,
      value: size(disk.liveBytes),
      unit: `of ${size(capacity)}`,
    },
    lead(bufferOutlook(status)),
    bar('Buffer in use', disk.liveBytes, capacity || 1, level),
    (growth >= 1 || (growth <= -1 && isDraining(up))) &&
      note(`${growth > 0 ? 'Growing' : 'Shrinking'} by ${size(Math.abs(growth))}/s`),
  )
}

function cloud({ recent }, up) {
  const props = { name: 'Cloud', symbol: 'cloud', href: '#/uplink', ...linkState(up) }
  if (up.state === 'off') {
    return stage(
      { ...props, value: '–', unit: '' },
      lead('No uplink is configured'),
      note('Messages stay on this device.'),
    )
  }

  return stage(
    { ...props, value: rate(recent.forwarded), unit: 'messages/s out' },
    lead(
      isLingering(up)
        ? `${count(up.backlog, 'message')} in the next batch`
        : up.backlog > 0 && (isDraining(up) || props.level !== 'ok')
          ? `${count(up.backlog, 'message')} waiting`
          : 'Synced',
    ),
    isDraining(up) && up.drainSeconds > 0
      ? note(`Caught up in ${estimate(up.drainSeconds)}`)
      : note(
          props.level !== 'ok' && up.since
            ? `${props.label} ${since(up.since)}`
            : `${number(up.sent)} forwarded since the start`,
        ),
  )
}
