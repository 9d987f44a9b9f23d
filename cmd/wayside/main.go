package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"wayside/cmd/wayside/internal/cli"
)

func main() {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	app := &cli.App{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Env: os.LookupEnv, Environ: os.Environ(), Signals: signals}
	os.Exit(app.Run(context.Background(), os.Args[1:]))
}
