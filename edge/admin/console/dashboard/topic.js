// The page of one topic: figures, subscriptions, the last messages, and a way to publish one.

import { ask, pathOf, Refusal } from './broker.js'
import { clock, count, number, rate, shortName, size } from './format.js'
import { facts, reader, states, table } from './overview.js'
import { h } from './render.js'
import { readable } from './schema.js'

export const title = shortName

const stored = (topic) => topic.startsWith('persistent://')

// What was shown and said of the topic on the page.
let here = {}

function at(topic) {
  if (here.topic !== topic) here = { topic }
  return here
}

/** load leaves the messages as they are until somebody wants newer ones: who reads is not to lose the line. */
export async function load(topic, access) {
  const mine = at(topic)
  const stats = await ask(`${pathOf(topic)}/stats?waysideCountMessages=true`)
  mine.now = `${stats.msgInCounter} ${stats.storageSize}`
  if (!mine.messages && access.consume && stored(topic)) {
    mine.messages = await last(topic)
    mine.shown = mine.now
  }
  return { stats }
}

/** last are the last messages, each read by its schema, unless that has been deleted. */
async function last(topic) {
  const list = await ask(`${pathOf(topic)}/wayside/messages`)
  const schemas = new Map([[undefined, null]])
  for (const { schemaVersion: v } of list) {
    if (!schemas.has(v)) schemas.set(v, await ask(`${pathOf(topic).replace('persistent', 'schemas')}/schema/${v}`).catch(() => null))
  }
  return list.map((m) => ({ ...m, shown: readable(m, schemas.get(m.schemaVersion)) }))
}

export function view({ key, more, access, status, again, draw }) {
  const { stats } = more
  at(key)
  const up = status?.sections?.uplink?.topics?.filter((t) => t.topic === key) ?? []
  return [
    h('nav', { class: 'back', 'aria-label': 'Way back' }, h('a', { href: '#/' }, '← All topics')),
    h('h1', { class: 'name' }, shortName(key)),
    facts(
      ['In', `${rate(stats.msgRateIn)}/s`, `${size(stats.msgThroughputIn)}/s`],
      ['Out', `${rate(stats.msgRateOut)}/s`, `${size(stats.msgThroughputOut)}/s`],
      ['Backlog', size(stats.backlogSize), 'of the slowest subscription'],
      ['Stored', size(stats.storageSize)],
      ['Producers', number(stats.publishers.length)],
    ),
    up.map((t) => h('p', { class: 'notice name' },
      `To the cloud as ${shortName(t.target)}: `, h('strong', null, states[t.state] ?? t.state), `, ${count(t.backlog, 'message')} waiting`,
      t.reason && ` (${t.reason})`)),
    subscriptions(stats.subscriptions),
    messages(key, access, again),
    access.produce && stored(key) && form(key, again, draw),
  ]
}

function subscriptions(all) {
  const list = Object.entries(all).sort(([a, x], [b, y]) => y.msgBacklog - x.msgBacklog || (a < b ? -1 : 1))
  const most = 100
  return h('section', { 'aria-labelledby': 'subscriptions' }, h('h2', { id: 'subscriptions' }, 'Subscriptions'),
    list.length === 0 ? h('p', { class: 'empty' }, 'None: nobody has asked to be kept messages.')
      : table('Subscriptions', ['Subscription', '-Type', '#Lag', '#-Size', '#Out/s', '#-Consumers'], list.slice(0, most).map(([name, s]) => [
        h('span', { class: 'name' }, reader(name)), s.type === 'None' ? '–' : s.type.replace('_', ' '),
        number(s.msgBacklog), size(s.backlogSize), rate(s.msgRateOut), s.consumers.length || 'none',
      ])),
    list.length > most && h('p', { class: 'quiet' }, `and ${number(list.length - most)} with a smaller lag`))
}

function messages(topic, access, again) {
  const section = (...kids) => h('section', { 'aria-labelledby': 'messages' }, h('h2', { id: 'messages' }, 'Last messages'), kids)
  if (!stored(topic)) return section(h('p', { class: 'empty' }, 'This topic is not persistent: its messages are passed on, not kept.'))
  if (!access.consume) return section(h('p', { class: 'empty' }, `${access.role || 'Who shows no token'} has no right to read them.`))
  const newer = here.shown !== here.now
  return section(
    h('button', { type: 'button', 'aria-disabled': String(!newer), onclick: () => newer && renew(again) }, newer ? 'Show newer ones' : 'None is newer'),
    here.messages?.length === 0 ? h('p', { class: 'empty' }, 'None is stored.') : h('ol', { class: 'messages' }, here.messages?.map(message)))
}

function renew(again) {
  here.messages = undefined
  again()
}

function message(m) {
  const { shown } = m
  const properties = Object.entries(m.properties ?? {})
  return h('li', { key: m.id },
    h('p', { class: 'quiet' },
      h('time', { datetime: m.published }, clock(m.published)), m.key && h('span', { class: 'name' }, `key ${m.key}`),
      h('span', null, shown.note), h('span', { class: 'name' }, `from ${m.producer}`)),
    shown.text && h('pre', { tabindex: shown.text.length > 400 || shown.text.includes('\n') ? 0 : null }, shown.text),
    properties.length > 0 && h('p', { class: 'quiet name' }, properties.map(([k, v]) => `${k}=${v}`).join('  ').slice(0, 500)))
}

function form(topic, again, draw) {
  const mine = here
  const send = async (event) => {
    event.preventDefault()
    const { target } = event
    const say = (text, failed) => { mine.sent = { text, failed }; draw(); }
    const given = Object.fromEntries(new FormData(target))
    say('Publishing…')
    try {
      const { id } = await ask(`${pathOf(topic)}/wayside/messages`, { post: given })
      target.reset()
      say(`Published and on disk, as ${id}.`)
      renew(again)
    } catch (error) {
      say(error instanceof Refusal ? error.message : 'The broker did not answer. The message may have arrived: look above before you send it again.', true)
    }
  }
  return h('section', { 'aria-labelledby': 'publish' }, h('h2', { id: 'publish' }, 'Publish a test message'),
    h('p', { class: 'quiet' }, 'All who read this topic get it, the cloud too if the topic is sent there.'),
    h('form', { class: 'publish', onsubmit: send },
      h('label', { for: 'payload' }, 'Text'), h('textarea', { id: 'payload', name: 'payload', rows: 3, required: true, spellcheck: 'false' }),
      h('label', { for: 'key' }, 'Key, if it needs one'), h('input', { id: 'key', name: 'key', autocomplete: 'off', spellcheck: 'false' }),
      h('button', { type: 'submit' }, 'Publish')),
    h('p', { role: 'status', class: mine.sent?.failed ? 'failed' : null }, mine.sent?.text))
}
