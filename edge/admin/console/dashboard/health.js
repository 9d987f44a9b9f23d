// Presents the health report, which the broker computes. See docs/health.md.

const levels = { critical: 3, error: 2, warning: 2, info: 1 }

const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1)

/** problems returns the broker's problems, the most severe first. The status has more detail than /readyz, but only for superusers. */
export function problems(ready, status) {
  return ((status ?? ready)?.problems ?? []).map((p) => ({
    level: levels[p.severity],
    message: capitalize(p.message),
    detail: `${p.severity}: ${p.code}${p.count ? '. Clear it with “wayside status acknowledge”.' : ''}`,
  }))
}

/** headline summarizes the report. */
export function headline(ready, status) {
  const health = status ?? ready
  if (!health) return 'Wayside'
  if (!health.ready) return 'Not ready: publishes are rejected'
  return health.healthy ? 'Healthy' : 'Degraded'
}
