// Package rest is the small framework behind the admin listener: routing, authorization,
// request decoding and the mapping of errors to HTTP statuses.
//
// A route consists of an [http.ServeMux] pattern, a [Permission] and a [Handler]:
//
//	router.Handle("GET /admin/v2/tenants/{tenant}", rest.TenantAdmin, getTenant)
//
// For each request, the [Router] does the following:
//
//  1. It normalizes the path, and rejects cross-origin writes and DNS rebinding.
//  2. It authenticates the client and checks the permission of the route.
//  3. It waits for a concurrency slot, which bounds the memory of requests in progress.
//  4. It calls the handler with a deadline and with the client's role in the context.
//  5. It writes the handler's value as JSON, or its error as {"reason": "..."}.
//
// Routes that carry messages are registered with [Router.HandleData], and skip steps 3 to 5.
//
// Handlers return the errors of the broker core unchanged, and one table maps them to the
// statuses that Pulsar uses. [Errorf] creates an error with an explicit status, and [Reword]
// replaces only the text. The text of any other error is logged but never sent to the client.
package rest
