// Package admin serves the broker's HTTP API: a subset of Apache Pulsar's admin REST API, health
// checks, Prometheus metrics, a status document and a web dashboard. docs/reference/http-api.md lists the
// endpoints.
//
// A [Server] owns the listeners and limits their connections. It passes each request to a
// [rest.Router], on which the subpackages register their routes, each with the permission that it
// requires. The uplink and the components add endpoints through [Options.Routes] and metrics through
// [Options.Collectors].
//
// The endpoints that carry messages belong to components, which add them through [Options.Services]. The data listeners
// also serve them, and nothing else. Their connections have a separate limit, so devices cannot lock out an operator.
//
// Handlers keep no state between requests. They call the broker core under the request's deadline
// and return a value or an error, which the router encodes.
//
// The API deliberately differs from Pulsar 4.0.7 in these ways:
//
//   - Every error is {"reason": "..."}. There are no HTML error pages, and invalid input never
//     causes a 500.
//   - A request body needs no content type. Forms and XML are rejected with 415.
//   - An endpoint that is not implemented returns 404. A policy that cannot be enforced reads as
//     unset, and setting it fails with 501.
//   - Statistics are computed for each request instead of once a minute.
//   - Bundles exist only in responses, because one broker owns every topic.
package admin
