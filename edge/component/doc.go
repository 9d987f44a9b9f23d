// Package component defines how an optional part attaches to the broker.
//
// The core is the broker with its store, the Pulsar protocol, the admin API and the uplink. A [Component] is
// everything else: MQTT, Kafka, rules, HTTP publishing and the WebSocket API. It owns its configuration keys,
// their validation, its status, health problems, metrics, doctor checks and HTTP routes. The core never imports
// a component. The program has one list of them, in cmd/wayside/internal/components.
//
// # Lifetime
//
// Each loaded configuration has its own Component values, which hold the values of their keys. Most are only
// validated and compared. The daemon runs those of the configuration that it starts with:
//
//  1. Open, when the store is open and the broker is not.
//  2. Effects, to log what the edits since the last run do to stored state.
//  3. Start, in the order of the list, before the Pulsar and HTTP listeners serve.
//  4. Status, Metrics, Problems, Effects and PrepareReload, on any goroutine.
//  5. Close, in reverse order, if Start has succeeded.
//
// A component that is switched off goes through the same steps, because an earlier run may have left state.
// [Missing] takes the place of one that is not in the build.
//
// # Adding a front end
//
// Embed [Base], declare an address key with a [setting.Listener], and call [Env.Serve] in Start.
package component
