// The client of the broker's HTTP API. The token is kept in sessionStorage, so it ends with the tab.

const timeoutMillis = 8000
const tokenKey = 'wayside.token'
const cache = new Map() // by path

export const token = () => sessionStorage.getItem(tokenKey) ?? ''

export function setToken(text) {
  cache.clear()
  const clean = text.replace(/[^!-~]/g, '') // other characters are invalid in a token and in a header
  if (clean) sessionStorage.setItem(tokenKey, clean)
  else sessionStorage.removeItem(tokenKey)
}

/** HTTPError is a response with an error status. */
export class HTTPError extends Error {
  constructor(status, reason) {
    super(reason)
    this.status = status
  }
}

/** brokerTime is the broker's clock at its latest response, in Unix milliseconds. */
export let brokerTime = Date.now()

/**
 * request sends a GET, or a POST with the body post, and returns the JSON response, if any. It throws an HTTPError for an error
 * status other than acceptStatus, and another error if the broker is unreachable.
 */
export async function request(path, { post, acceptStatus } = {}) {
  const headers = {}
  if (token()) headers.Authorization = `Bearer ${token()}`
  if (post) headers['Content-Type'] = 'application/json'
  const response = await fetch(path, {
    method: post ? 'POST' : 'GET', headers, body: post && JSON.stringify(post), cache: 'no-store', signal: AbortSignal.timeout(timeoutMillis),
  })
  if (post) cache.clear()
  brokerTime = Date.parse(response.headers.get('Date')) || Date.now()
  if (response.status === 204) return undefined
  if (response.ok || response.status === acceptStatus) return response.json()
  const body = await response.json().catch(() => ({}))
  throw new HTTPError(response.status, body.reason ?? `The request failed with status ${response.status}.`)
}

/** topicPath returns the path of a topic in Pulsar's admin API. */
export function topicPath(topic) {
  const [domain, rest] = topic.split('://')
  const [tenant, namespace, ...local] = rest.split('/')
  return `admin/v2/${domain}/${[tenant, namespace, local.join('/')].map(encodeURIComponent).join('/')}`
}

/** cached is a GET that reuses its response for the given time, or until the next POST. It is for data that is costly or changes slowly. */
export async function cached(path, millis) {
  if (performance.now() - cache.get(path)?.at < millis) return cache.get(path).value
  const value = await request(path)
  cache.set(path, { value, at: performance.now() })
  return value
}
