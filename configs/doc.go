// Package configs embeds the default configuration, wayside.yaml. That file is the source of each
// key's default value and description.
//
// The directory also has sample configurations, Prometheus alert rules and a Grafana dashboard.
package configs
