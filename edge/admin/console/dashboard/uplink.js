// The Uplink page: the link, its routes, dead letters, downlinks and the data cap, with the actions on them.

import { brokerTime, cached, HTTPError, request } from './broker.js'
import { act, confirm } from './dialog.js'
import {
  capitalize,
  clock,
  count,
  day,
  duration,
  estimate,
  number,
  rate,
  shortName,
  size,
  zonedClock,
} from './format.js'
import { problemList, reported } from './health.js'
import { h } from './render.js'
import {
  ago,
  badge,
  bar,
  button,
  callout,
  details,
  figures,
  heading,
  section,
  stateLabels,
  table,
  topicLink,
  untrusted,
} from './ui.js'

const path = 'admin/v2/wayside/uplink'
const pageSize = 20
const topicsPerRoute = 10
const cacheMillis = 10000 // a listing of dead letters reads the disk

const levels = { off: 'off', idle: 'ok', connected: 'ok', connecting: 'info', refused: 'error' }
const failing = (state) => ['backing off', 'refused', 'waiting'].includes(state)

/** isLingering reports whether the uplink, a route or a topic is healthy, and its whole backlog waits for the next batch. */
export const isLingering = ({ state, backlog, lingering }) =>
  levels[state] === 'ok' && lingering > 0 && lingering >= backlog

/** linkState returns the level and the label of the uplink, a route, a topic or a downlink. */
export const linkState = (of) => ({
  level: levels[of.state] ?? 'warning',
  label: isLingering(of) ? 'Lingering' : (stateLabels[of.state] ?? of.state),
})

const stateBadge = (of) => badge(linkState(of).level, linkState(of).label)

/** since formats the start of a state, which is the same instant that “wayside status” prints. */
export const since = (time) => `since ${zonedClock(time)} (${duration((brokerTime - Date.parse(time)) / 1000)})`

let position = {} // of the page of dead letters; empty for the first

export async function load(key, access, status) {
  if (status.sections.uplink.state === 'off') {
    return null
  }

  try {
    const page = await cached(`${path}/dlq?${new URLSearchParams({ n: pageSize, ...position })}`, cacheMillis)
    if (page.messages?.length > 0 || !position.from) {
      return page
    }
  } catch (error) {
    if (!(error instanceof HTTPError)) {
      throw error
    }

    if (!position.from) {
      return { error: error.message }
    } // the rest of the page is still useful
  }

  position = {} // the dead letters of this page are gone
  return load(key, access, status)
}

export function view({ status, data, refresh }) {
  const up = status.sections.uplink
  const post = (action, body, done) => act(() => request(`${path}/${action}`, { post: body }).then(() => done), refresh)
  if (up.state === 'off') {
    return [
      heading('Uplink'),
      callout(
        'info',
        h('p', null, 'No uplink is configured. To forward messages to a cloud, set uplink.url and uplink.routes.'),
      ),
      orphanedRoutes(up.orphanedRoutes ?? [], post),
    ]
  }

  const paused = up.byRoute.filter((r) => r.pausedSince).length
  return [
    heading(
      'Uplink',
      button('Retry now', () => post('retry', {}, 'Retrying now.')),
      up.byRoute.length > 0 &&
        (paused === up.byRoute.length
          ? button('Resume all', () => post('resume', {}, 'Resumed all routes.'), { class: 'primary' })
          : button('Pause all', () => post('pause', {}, 'Paused all routes. Messages are kept on disk.'))),
    ),
    link(status, up),
    problemList(reported(status).filter((p) => p.page === 'uplink')),
    routes(up, post),
    orphanedRoutes(up.orphanedRoutes ?? [], post),
    deadLetters(data, refresh),
    downlinks(up.downlinks ?? []),
    dataCap(up.dataCap),
  ]
}

const reason = (text) => text && details('Details', h('pre', { tabindex: 0 }, text))

/** nextBatch formats the time until the first of the lingering topics is sent. */
function nextBatch(topics) {
  const waits = topics.filter((t) => t.lingering > 0).map((t) => t.sendSeconds ?? 0)
  return waits.length > 0 ? `in ${duration(Math.min(...waits))}` : '–'
}

function link({ recent }, up) {
  const retries = up.topics.map((t) => t.retrySeconds).filter(Boolean)
  const waits = up.backlog > 0 && (up.backlogBytes > 0 || linkState(up).level !== 'ok') // a message on its way to a queue has no size yet
  const lost = Object.entries(up.missing?.messages ?? {})
  return section(
    'link',
    'Link',
    h(
      'p',
      { class: 'link-state' },
      stateBadge(up),
      up.since && linkState(up).level !== 'ok' && h('time', { datetime: up.since }, since(up.since)),
      h('span', { class: 'muted name' }, up.url, up.proxy && ` through the proxy ${up.proxy}`),
      retries.length > 0 && h('span', { class: 'muted' }, `next attempt in ${duration(Math.min(...retries))}`),
    ),
    figures(
      ['Backlog', number(up.backlog), `${up.backlog === 1 ? 'message' : 'messages'}, ${size(up.backlogBytes)}`],
      ['Oldest message', up.backlog > 0 && up.oldestSeconds > 0 ? duration(up.oldestSeconds) : '–'],
      [
        'Send rate',
        `${rate(recent.forwarded)}/s`,
        `${size(up.bytesPerSecond)}/s${up.rateLimit > 0 ? `, limit ${size(up.rateLimit)}/s` : ''}`,
      ],
      isLingering(up)
        ? ['Next batch', nextBatch(up.topics), 'at the latest']
        : [
            'Time to drain',
            !waits ? '–' : up.drainSeconds ? estimate(up.drainSeconds) : 'unknown',
            waits && !up.drainSeconds && 'not sending',
          ],
      ['Forwarded', number(up.sent), 'since the start'],
      lost.length > 0 && [
        'Lost',
        number(lost.reduce((all, [, n]) => all + n, 0)),
        lost.map(([cause, n]) => `${cause}: ${number(n)}`).join(', '),
      ],
    ),
    up.lastError &&
      !failing(up.state) &&
      h(
        'div',
        { class: 'notice' },
        details(`Last error, at ${clock(up.lastErrorAt)}`, h('pre', { tabindex: 0 }, up.lastError)),
      ),
  )
}

/** routes lists each route, and where its topics go, so that a wrong target can be seen. A route with several topics has a row for each. */
function routes(up, post) {
  const rank = (t) => (t.state === 'refused' ? 2 : failing(t.state) ? 1 : 0)
  const ranked = [...up.topics].sort(
    (a, b) => rank(b) - rank(a) || a.topic.localeCompare(b.topic, 'en', { numeric: true }),
  )

  const target = (t) => t.target.replace('persistent://', '')
  const why = (t) => failing(t.state) && t.state !== 'backing off' && reason(t.reason)
  const topicRow = (t) => [
    h(
      'div',
      { class: 'nested' },
      t.topic.startsWith('persistent://') ? topicLink(t.topic, `${t.route} `) : untrusted(t.topic),
      h('small', { class: 'name' }, `→ ${target(t)}`),
      h('div', { class: 'narrow' }, stateBadge(t)),
      why(t),
    ),
    stateBadge(t),
    number(t.backlog),
    '',
    '',
  ]

  return section(
    'routes',
    'Routes',
    up.byRoute.length === 0
      ? h('p', { class: 'empty' }, 'No routes are configured.')
      : table(
          'Routes',
          ['Route', '-State', '#Backlog', '#-Rate', '#Action'],
          up.byRoute.flatMap((r) => {
            const [action, label, done] = r.pausedSince ? ['resume', 'Resume', 'Resumed'] : ['pause', 'Pause', 'Paused']
            const state = r.topics === 0 && !r.pausedSince ? badge('off', 'Matches no topic') : stateBadge(r)
            const topics = ranked.filter((t) => t.route === r.name).slice(0, topicsPerRoute)
            const only = r.topics === 1 && topics[0]
            const notes = [
              r.sharedWith && `${r.sharedWith.length + 1} routes share this queue, and pause together`,
              r.topics > 1 && count(r.topics, 'topic'),
              r.topics > Math.max(topics.length, 1) && `${topics.length} shown`,
              r.lingerSeconds > 0 && `linger ${duration(r.lingerSeconds)}`,
            ]

            return [
              [
                [
                  h('strong', null, untrusted(r.name)),
                  h(
                    'small',
                    { class: 'name' },
                    r.from,
                    r.except && ` except ${r.except.join(', ')}`,
                    ` → ${only ? target(only) : r.to}`,
                  ),
                  h('small', null, notes.filter(Boolean).join(' · ')),
                  h('div', { class: 'narrow' }, state),
                  only && why(only),
                ],
                state,
                [number(r.backlog), h('small', null, size(r.backlogBytes))],
                [`${size(r.bytesPerSecond)}/s`, r.rateLimit > 0 && h('small', null, `limit ${size(r.rateLimit)}/s`)],
                button(label, () => post(action, { route: r.name }, `${done} route ${r.name}.`), {
                  'data-name': `route ${r.name}`,
                  'aria-label': `${label} route ${r.name}`,
                }),
              ],
              ...(only ? [] : topics.map(topicRow)),
            ]
          }),
        ),
  )
}

function orphanedRoutes(list, post) {
  const discard = async (r) => {
    const body = [
      'Route ',
      untrusted(r.name),
      ' still has ',
      h('strong', null, count(r.messages, 'message')),
      ` (${size(r.bytes)}). They will never reach the cloud. This cannot be undone.`,
    ]

    if (await confirm({ title: 'Discard the backlog?', body, action: `Discard ${count(r.messages, 'message')}` })) {
      post('routes/delete', { route: r.name }, `Discarded the backlog of route ${r.name}.`)
    }
  }

  return (
    list.length > 0 &&
    section(
      'orphaned',
      'Orphaned routes',
      h(
        'p',
        { class: 'muted' },
        'These routes were removed or narrowed, but their backlog still uses the buffer. Its health warning says how to forward it.',
      ),
      table(
        'Orphaned routes',
        ['Route', '#-Topics', '#Backlog', '#Action'],
        list.map((r) => [
          untrusted(r.name),
          number(r.topics),
          [number(r.messages), h('small', null, size(r.bytes))],
          button('Discard', () => discard(r), {
            class: 'danger',
            'data-name': `orphan ${r.name}`,
            'aria-label': `Discard the backlog of ${r.name}`,
          }),
        ]),
      ),
    )
  )
}

/** retry resends dead letters in order, and stops at the first that fails. */
async function retry(list) {
  for (const [done, d] of list.entries()) {
    const result = await request(`${path}/dlq/retry`, { post: { ids: [d.id], topic: d.deadLetterTopic } })
    if (result.reason) {
      throw new HTTPError(
        200,
        `${done > 0 ? `Resent ${count(done, 'message')}. ` : ''}Dead letter ${d.id} is kept: ${result.reason}`,
      )
    }
  }

  return `Resent ${count(list.length, 'message')}.`
}

async function drop(list, refresh) {
  const what = count(list.length, 'message')
  const body = [
    'This deletes ',
    h('strong', null, what),
    ` (${size(list.reduce((all, d) => all + d.size, 0))}) that never reached the destination. It cannot be undone.`,
  ]

  if (
    !(await confirm({
      title: list.length === 1 ? `Drop dead letter ${list[0].id}?` : 'Drop these dead letters?',
      body,
      action: `Drop ${what}`,
    }))
  ) {
    return
  }

  act(async () => {
    for (const topic of new Set(list.map((d) => d.deadLetterTopic))) {
      await request(`${path}/dlq/drop`, {
        post: { topic, ids: list.filter((d) => d.deadLetterTopic === topic).map((d) => d.id) },
      })
    }

    return `Dropped ${what}.`
  }, refresh)
}

function deadLetters(page, refresh) {
  const list = page.messages ?? []
  const retryable = list.filter((d) => !d.notRetryable)
  const go = (to) => {
    position = to
    refresh()
  }

  const action = (label, d, run, props) =>
    button(label, run, {
      'data-name': `${label} ${d.deadLetterTopic} ${d.id}`,
      'aria-label': `${label} dead letter ${d.id}`,
      ...props,
    })

  return section(
    'dead-letters',
    'Dead letters',
    page.error
      ? callout('error', h('p', null, 'The dead letters cannot be listed.'), reason(page.error))
      : list.length === 0
        ? h(
            'p',
            { class: 'empty' },
            'None. A message that can never be delivered, such as one that is too large for the cloud, is kept here.',
          )
        : table(
            'Dead letters',
            ['Topic and reason', '-Time', '#-Size', '#Actions'],
            list.map((d) => [
              [
                untrusted(d.mqtt ?? shortName(d.topic)),
                h('small', null, untrusted(capitalize(d.reason), 300)),
                d.notRetryable && h('small', null, `Cannot be retried: ${d.notRetryable}`),
              ],
              clock(d.deadLetteredAt),
              size(d.size),
              h(
                'div',
                { class: 'actions' },
                !d.notRetryable && action('Retry', d, () => act(() => retry([d]), refresh)),
                action('Drop', d, () => drop([d], refresh), { class: 'danger' }),
              ),
            ]),
          ),
    (list.length > 1 || position.from) &&
      h(
        'div',
        { class: 'actions notice' },
        retryable.length > 1 && button(`Retry these ${retryable.length}`, () => act(() => retry(retryable), refresh)),
        list.length > 1 && button(`Drop these ${list.length}`, () => drop(list, refresh), { class: 'danger' }),
        position.from && button('First page', () => go({})),
        page.next && button('Next page', () => go({ at: page.nextTopic, from: page.next })),
      ),
  )
}

const downlinks = (list) =>
  list.length > 0 &&
  section(
    'downlinks',
    'Downlinks',
    table(
      'Downlinks',
      ['Cloud topic and local topic', 'State', '#-Received', '#-Dead letters', '#-Last message'],
      list.map((d) => [
        [
          untrusted(d.from.replace('persistent://', ''), 200),
          h('small', null, '→ ', topicLink(d.to, `${d.from} `)),
          reason(d.reason),
        ],
        stateBadge(d),
        number(d.received),
        number(d.deadLetters),
        ago(d.lastReceived),
      ]),
    ),
  )

function dataCap(cap) {
  return section(
    'data',
    'Data usage',
    cap.monthly > 0 &&
      cap.spent >= cap.monthly &&
      callout('warning', h('p', null, `The data cap is reached. Forwarding continues on ${day(cap.monthEnds)}.`)),
    cap.exhaustedAt &&
      callout('warning', h('p', null, `At the current rate, the data cap is reached on ${day(cap.exhaustedAt)}.`)),
    figures(
      cap.monthly > 0 && [
        'This month',
        size(cap.spent),
        `of ${size(cap.monthly)}`,
        bar('Data used this month', cap.spent, cap.monthly),
      ],
      cap.monthly > 0 && ['Forecast', cap.forecast ? size(cap.forecast) : 'not known yet', `by ${day(cap.monthEnds)}`],
      cap.laterBytes > 0 && ['Over the cap', size(cap.laterBytes), 'waits for the next month'],
      ['Since the start', size(cap.wireBytes), cap.monthly > 0 ? 'sent and received' : 'no data cap is set'],
      cap.schedule && ['Schedule', cap.schedule],
    ),
  )
}
