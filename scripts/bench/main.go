// Command bench compares Wayside with other brokers on one machine. Start it with
// scripts/bench/run.
//
// bench -wayside FILE [-nats FILE] [-redis FILE] [-mosquitto FILE] [-pulsar SCRIPT] [-peers NAMES]
// [-cells NAMES]
//
//	[-data DIR] [-reps 3] [-warm 1] [-secs 3] [-sizes 128,1024] [-drain 100000] [-consumers 100] [-rate 100]
//
// bench memory -wayside FILE [-data DIR] [-clients 50] [-millions 1,10] [-topics 10000]
// bench backlog -wayside FILE [-data DIR] [-gb 10] [-size 1000] [-cgroup 67108864]
//
// Each peer is started once, with its data on the same file system. Every repetition runs each
// scenario against each peer in turn, so that background load affects all peers alike. Ratios are
// computed within a repetition, and printed as the median with the minimum and the maximum.
//
// Brokers that speak the Pulsar protocol are driven by the official Go client. Two of them are
// built into this command as upper bounds: "bench null HOST:PORT" stores nothing, and "bench limit
// HOST:PORT FILE" does one write and one fsync per group of messages. JetStream, Redis and
// Mosquitto are driven by their native clients.
package main

import (
	"errors"
	"fmt"
	"os"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintf(os.Stderr, "bench: %v\n", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	mode := ""
	if len(args) > 0 {
		mode = args[0]
	}
	switch mode {
	case "null":
		if len(args) != 2 {
			return errors.New("usage: bench null HOST:PORT")
		}
		return serveNull(args[1], nil)
	case "limit":
		if len(args) != 3 {
			return errors.New("usage: bench limit HOST:PORT FILE")
		}
		return serveLimit(args[1], args[2])
	case "memory":
		return memory(args[1:])
	case "backlog":
		return backlog(args[1:])
	}
	return compare(args)
}
