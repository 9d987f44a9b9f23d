// Says whether the broker is well, and if not, why and what to do.

import { clock, count, duration, number, size } from './format.js'

// What the broker's own reasons call for.
const remedies = [
  [/no room on the disk/, 'Make room on the device’s disk, or raise the limit if there is some. Publishing goes on by itself then.'],
  [/store is full/, 'See below what waits longest: bring its consumer or the link back, delete a subscription that nobody needs, or raise storage.quota.'],
  [/is stopping/, 'It was asked to. If it does not come back, start it on the device.'],
  [/./, 'Run “wayside doctor” on the device: it finds the cause and says what to do.'],
]

const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1)

/** findings are what a person should know, the gravest first. Grave 3: clients are refused. 2: somebody has to do something. 1: good to know. */
export function findings(ready, status) {
  const all = []
  const add = (grave, what, remedy, title) => all.push({ grave, what: sentence(what), remedy, title })
  for (const reason of ready?.reasons ?? []) add(3, reason, remedies.find(([text]) => text.test(reason))[1])
  if (status) {
    if (status.clock) {
      add(2, `The device’s clock is not believed: ${status.clock}`, 'Let it reach a time server, or set the time. Nothing goes to the cloud until then.')
    }
    const { disk } = status
    if (disk.quota > 0 && disk.liveBytes < disk.quota && disk.liveBytes > 0.8 * disk.quota) {
      add(2, `Storage is nearly full: ${size(disk.liveBytes)} of ${size(disk.quota)} wait to be acknowledged`, remedies[1][1])
    }
    for (const warning of status.sections?.data?.warnings ?? []) add(2, warning)
    uplinkFindings(status.sections?.uplink, add)
  }
  for (const remark of ready?.remarks ?? []) add(1, remark)
  return all.sort((a, b) => b.grave - a.grave)
}

function uplinkFindings(up, add) {
  if (!up || up.state === 'off') return
  const waits = up.backlog > 0 ? `${count(up.backlog, 'message')} wait${up.backlog === 1 ? 's' : ''} on disk` : 'New messages wait on disk'
  if (up.state === 'refused') {
    add(2, up.reason, `${waits}, nothing is lost. See to what the reason names; “wayside doctor” on the device checks the whole way.`)
  } else if (up.state === 'backing off') {
    const retry = Math.min(...up.topics.map((t) => t.retrySeconds || Infinity))
    const next = Number.isFinite(retry) ? ` The next try is in ${duration(retry)}.` : ''
    add(1, up.reason, `${waits} and go by themselves when the link is back.${next}`, 'Running, without the cloud')
  }
  for (const text of up.credentials ?? []) add(2, text)
  if (up.topics.some((t) => t.rivals > 0)) {
    add(2, `Another device sends as ${up.edgeId} too, or an old copy of the data was put back`, 'Give each device an edge.id of its own.')
  }
  for (const route of up.byRoute.filter((r) => r.pausedSince)) {
    add(1, `Route ${route.name} is paused since ${clock(route.pausedSince)}`, `“wayside uplink resume ${route.name}” ends that.`)
  }
  const missing = Object.entries(up.missing?.messages ?? {})
  if (missing.length > 0) {
    const reasons = missing.map(([why, n]) => `${number(n)} ${why}`).join(', ')
    add(1, `Some messages will never reach the cloud: ${reasons}`, up.missing.untold && `The cloud cannot be told which: ${up.missing.untold}`)
  }
  if (up.parked > 0) add(1, `Put aside, as the cloud does not take them: ${count(up.parked, 'message')}`, '“wayside uplink parked list” says why.')
}

/** headline sums them up. Who may not see the status is not told that all is well. */
export function headline(found, status) {
  const grave = found[0]?.grave ?? 0
  if (grave === 3) return 'The broker is in trouble'
  if (grave === 2) return 'Running, but somebody has to see to it'
  return found.find((f) => f.title)?.title ?? (status ? 'All is well' : 'The broker serves its clients')
}
