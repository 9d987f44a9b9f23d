// Package api defines the status of rules, as the HTTP API, the dashboard and the command line
// show it. It depends on no other package, so that they need not import the rules themselves.
package api
