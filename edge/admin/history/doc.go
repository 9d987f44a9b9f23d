// Package history records what a broker did during the last seven days, and forecasts when its
// buffer will be full.
package history
