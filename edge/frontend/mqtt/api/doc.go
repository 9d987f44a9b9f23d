// Package api defines the status of the MQTT front end as the HTTP API reports it. It has no
// dependencies, so that the admin server and the command line can use it.
package api
