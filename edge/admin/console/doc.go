// Package console serves Wayside's own view of the broker: the status document that
// "wayside status" reads, and the web dashboard.
//
// The dashboard is a set of static files, embedded in the binary, whose entry point is
// dashboard/main.js. The files contain no data and need no credentials. The page reads the same
// endpoints as any other client, under the user's role: Pulsar's admin API, the status, and the
// few endpoints here that page through topics, show recent messages and publish a test message.
//
// Every response is bounded in size, whatever the number of topics or the size of messages. The
// status loads no topic. The topic list leaves none loaded; see broker.Broker.CountBacklog.
package console
