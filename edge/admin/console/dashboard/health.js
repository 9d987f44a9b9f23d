// Presents the server's health verdict. Nothing is decided here: see docs/health.md.

const ranks = { critical: 3, error: 2, warning: 2, info: 1 }

const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1)

/** findings returns the server's problems, the most severe first. The status has more detail than /readyz, but only for superusers. */
export function findings(ready, status) {
  return ((status ?? ready)?.problems ?? []).map((p) => ({
    grave: ranks[p.severity],
    what: sentence(p.message),
    remedy: `${p.severity}: ${p.code}${p.count ? '. Clear it with “wayside status acknowledge”.' : ''}`,
  }))
}

/** headline returns the verdict in a few words. */
export function headline(ready, status) {
  const health = status ?? ready
  if (!health) return 'Wayside'
  if (!health.ready) return 'Not ready: publishes are refused'
  return health.healthy ? 'Healthy' : 'Degraded'
}
