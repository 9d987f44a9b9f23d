// The overview page: uplink, MQTT, topics, lagging subscriptions, disk and process.

import { clock, count, day, duration, number, rate, shortName, size } from './format.js'
import { mqttFigures } from './mqtt.js'
import { h } from './render.js'
import { bar, figures, section, stateLabels, table } from './ui.js'

export function view(state) {
  const { status } = state
  return [
    status && uplink(status.sections?.uplink),
    status && mqtt(status.sections?.mqtt),
    status && disk(status),
    status && about(status),
  ]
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

const mqtt = (m) => m && section('mqtt', 'MQTT', mqttFigures(m), h('p', { class: 'notice' }, h('a', { href: '#/mqtt' }, 'MQTT sessions')))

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
