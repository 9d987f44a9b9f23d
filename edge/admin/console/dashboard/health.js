// Presents the health report, which the broker computes. See docs/health.md.

/** summary returns the level and the label of a report, which is the status or the response of /readyz. */
export function summary(report) {
  if (!report) return null
  if (!report.ready) return { level: 'error', label: 'Not ready' }
  if (report.healthy) return { level: 'ok', label: 'Healthy' }
  return { level: report.problems.some((p) => p.severity === 'error') ? 'error' : 'warning', label: 'Degraded' }
}
