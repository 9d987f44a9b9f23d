// The page of one topic: statistics, subscriptions, recent messages and a form to publish a test message.

import { request, topicPath, HTTPError } from './broker.js'
import { clock, count, number, rate, shortName, size } from './format.js'
import { h } from './render.js'
import { formatMessage } from './schema.js'
import { figures, subscriptionLabel, stateLabels, table } from './ui.js'

export const title = shortName

const isPersistent = (topic) => topic.startsWith('persistent://')

// The messages and the publish result of the topic that is displayed.
let current = {}

function stateOf(topic) {
  if (current.topic !== topic) current = { topic }
  return current
}

/** load fetches messages only once, until the user requests newer ones, so that the list does not move while it is read. */
export async function load(topic, access) {
  const own = stateOf(topic)
  const stats = await request(`${topicPath(topic)}/stats?waysideCountMessages=true`)
  own.version = `${stats.msgInCounter} ${stats.storageSize}`
  if (!own.messages && access.consume && isPersistent(topic)) {
    own.messages = await fetchMessages(topic)
    own.shownVersion = own.version
  }
  return { stats }
}

/** fetchMessages returns the recent messages, each decoded with its schema unless that was deleted. */
async function fetchMessages(topic) {
  const list = await request(`${topicPath(topic)}/wayside/messages`)
  const schemas = new Map([[undefined, null]])
  for (const { schemaVersion: v } of list) {
    if (!schemas.has(v)) schemas.set(v, await request(`${topicPath(topic).replace('persistent', 'schemas')}/schema/${v}`).catch(() => null))
  }
  return list.map((m) => ({ ...m, formatted: formatMessage(m, schemas.get(m.schemaVersion)) }))
}

export function view({ key, data, access, status, refresh, draw }) {
  const { stats } = data
  stateOf(key)
  const up = status?.sections?.uplink?.topics?.filter((t) => t.topic === key) ?? []
  return [
    h('nav', { class: 'back', 'aria-label': 'Breadcrumb' }, h('a', { href: '#/topics' }, '← All topics')),
    h('h1', { class: 'name' }, shortName(key)),
    figures(
      ['In', `${rate(stats.msgRateIn)}/s`, `${size(stats.msgThroughputIn)}/s`],
      ['Out', `${rate(stats.msgRateOut)}/s`, `${size(stats.msgThroughputOut)}/s`],
      ['Backlog', size(stats.backlogSize), 'of the slowest subscription'],
      ['Stored', size(stats.storageSize)],
      ['Producers', number(stats.publishers.length)],
    ),
    up.map((t) => h('p', { class: 'notice name' },
      `Forwarded to ${shortName(t.target)}: `, h('strong', null, stateLabels[t.state] ?? t.state), `, ${count(t.backlog, 'message')} in the backlog`,
      t.reason && ` (${t.reason})`)),
    subscriptions(stats.subscriptions),
    messages(key, access, refresh),
    access.produce && isPersistent(key) && publishForm(key, refresh, draw),
  ]
}

function subscriptions(all) {
  const list = Object.entries(all).sort(([a, x], [b, y]) => y.msgBacklog - x.msgBacklog || (a < b ? -1 : 1))
  const maxRows = 100
  return h('section', { 'aria-labelledby': 'subscriptions' }, h('h2', { id: 'subscriptions' }, 'Subscriptions'),
    list.length === 0 ? h('p', { class: 'empty' }, 'No subscriptions.')
      : table('Subscriptions', ['Subscription', '-Type', '#Lag', '#-Size', '#Out/s', '#-Consumers'], list.slice(0, maxRows).map(([name, s]) => [
        h('span', { class: 'name' }, subscriptionLabel(name)), s.type === 'None' ? '–' : s.type.replace('_', ' '),
        number(s.msgBacklog), size(s.backlogSize), rate(s.msgRateOut), s.consumers.length || 'none',
      ])),
    list.length > maxRows && h('p', { class: 'muted' }, `and ${number(list.length - maxRows)} more with less lag`))
}

function messages(topic, access, refresh) {
  const section = (...children) => h('section', { 'aria-labelledby': 'messages' }, h('h2', { id: 'messages' }, 'Recent messages'), children)
  if (!isPersistent(topic)) return section(h('p', { class: 'empty' }, 'A non-persistent topic stores no messages.'))
  if (!access.consume) return section(h('p', { class: 'empty' }, `${access.role || 'The anonymous role'} has no permission to read messages.`))
  const newer = current.shownVersion !== current.version
  return section(
    h('button', { type: 'button', 'aria-disabled': String(!newer), onclick: () => newer && reloadMessages(refresh) }, newer ? 'Show newer messages' : 'No newer messages'),
    current.messages?.length === 0 ? h('p', { class: 'empty' }, 'No messages are stored.') : h('ol', { class: 'messages' }, current.messages?.map(message)))
}

function reloadMessages(refresh) {
  current.messages = undefined
  refresh()
}

function message(m) {
  const { formatted } = m
  const properties = Object.entries(m.properties ?? {})
  return h('li', { key: m.id },
    h('p', { class: 'muted' },
      h('time', { datetime: m.published }, clock(m.published)), m.key && h('span', { class: 'name' }, `key ${m.key}`),
      h('span', null, formatted.note), h('span', { class: 'name' }, `from ${m.producer}`)),
    formatted.text && h('pre', { tabindex: formatted.text.length > 400 || formatted.text.includes('\n') ? 0 : null }, formatted.text),
    properties.length > 0 && h('p', { class: 'muted name' }, properties.map(([k, v]) => `${k}=${v}`).join('  ').slice(0, 500)))
}

function publishForm(topic, refresh, draw) {
  const own = current
  const send = async (event) => {
    event.preventDefault()
    const { target } = event
    const setResult = (text, failed) => { own.sent = { text, failed }; draw(); }
    const fields = Object.fromEntries(new FormData(target))
    setResult('Publishing…')
    try {
      const { id } = await request(`${topicPath(topic)}/wayside/messages`, { post: fields })
      target.reset()
      setResult(`Published and stored with ID ${id}.`)
      reloadMessages(refresh)
    } catch (error) {
      setResult(error instanceof HTTPError ? error.message : 'The broker did not respond. The message may have been stored: check the recent messages before you retry.', true)
    }
  }
  return h('section', { 'aria-labelledby': 'publish' }, h('h2', { id: 'publish' }, 'Publish a test message'),
    h('p', { class: 'muted' }, 'Every subscription receives it, and so does the cloud if the topic is forwarded.'),
    h('form', { class: 'publish', onsubmit: send },
      h('label', { for: 'payload' }, 'Text'), h('textarea', { id: 'payload', name: 'payload', rows: 3, required: true, spellcheck: 'false' }),
      h('label', { for: 'key' }, 'Key (optional)'), h('input', { id: 'key', name: 'key', autocomplete: 'off', spellcheck: 'false' }),
      h('button', { type: 'submit' }, 'Publish')),
    h('p', { role: 'status', class: own.sent?.failed ? 'failed' : null }, own.sent?.text))
}
