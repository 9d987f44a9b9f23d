// Asks the broker. The token stays in this tab.

const patience = 8000 // milliseconds for an answer
const place = 'wayside.token'

export const token = () => sessionStorage.getItem(place) ?? ''

export function setToken(text) {
  const clean = text.replace(/[^!-~]/g, '') // what no token has, and no header may have
  if (clean) sessionStorage.setItem(place, clean)
  else sessionStorage.removeItem(place)
}

/** Refusal is an answer that is no. */
export class Refusal extends Error {
  constructor(status, reason) {
    super(reason)
    this.status = status
  }
}

/** time is the broker's clock as of its last answer, in milliseconds since 1970. */
export let time = Date.now()

/** ask gets JSON. It throws a Refusal, or another error where nobody answers. */
export async function ask(path, { post, also } = {}) {
  const headers = {}
  if (token()) headers.Authorization = `Bearer ${token()}`
  if (post) headers['Content-Type'] = 'application/json'
  const answer = await fetch(path, {
    method: post ? 'POST' : 'GET', headers, body: post && JSON.stringify(post), cache: 'no-store', signal: AbortSignal.timeout(patience),
  })
  time = Date.parse(answer.headers.get('Date')) || Date.now()
  if (answer.ok || answer.status === also) return answer.json()
  const said = await answer.json().catch(() => ({}))
  throw new Refusal(answer.status, said.reason ?? `The answer was ${answer.status}.`)
}

/** pathOf is where Pulsar's interface has a topic. */
export function pathOf(topic) {
  const [domain, rest] = topic.split('://')
  const [tenant, namespace, ...local] = rest.split('/')
  return `admin/v2/${domain}/${[tenant, namespace, local.join('/')].map(encodeURIComponent).join('/')}`
}
