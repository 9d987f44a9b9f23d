// Package metrics serves the broker's Prometheus metrics.
//
// A metric that Apache Pulsar also has keeps Pulsar's name, labels and type, so that existing
// dashboards work. All others start with wayside_, go_ or process_.
//
// Nothing is counted here. For each scrape, a [Collector] takes a snapshot of its component and
// reports the values of its [Family] list through a [Scrape]. To add a metric of the broker, add
// a row to one of the tables in this package. Other components pass a Collector to the admin server.
//
// A scrape loads no topic, and its size is bounded: series per topic and per subscription are
// dropped above a configured count, and no metric has more than 500 series.
package metrics
