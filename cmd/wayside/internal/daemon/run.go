package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"syscall"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
)

const (
	// stopTimeout is for all steps of a clean stop together.
	stopTimeout = 10 * time.Second
	// clientsTimeout is for the clients' part of it.
	clientsTimeout = stopTimeout / 2
	// abortGrace is how long they may take to notice that they were cut.
	abortGrace = 2 * time.Second
)

// Options connects a daemon to its process.
type Options struct {
	// Load reads the configuration. It is called at the start and for every reload.
	Load func() (config.Loaded, error)
	// Log receives the log lines.
	Log io.Writer
	// Env looks up an environment variable, like os.LookupEnv.
	Env func(string) (string, bool)
	// Signals delivers SIGINT, SIGTERM and SIGHUP. It may be nil.
	Signals <-chan os.Signal
}

// Run starts a broker and blocks until it has stopped. The broker stops when ctx ends, on SIGINT
// or SIGTERM, or when a listener fails. Errors are of type *exit.Error, possibly joined.
func Run(ctx context.Context, opts Options) error {
	cfg, err := opts.Load()
	if err != nil {
		return err
	}
	level := &slog.LevelVar{}
	level.Set(logLevel(cfg.Log.Level))
	b := &server{
		Loaded: cfg, log: newLogger(opts.Log, cfg.Log.Format, level, opts.Env), level: level, env: opts.Env,
		listenerErrs: make(chan error, 3), reloads: make(chan chan reloadOutcome), stopping: make(chan struct{}),
	}
	if err := b.start(); err != nil {
		return errors.Join(err, b.rollback())
	}
	b.log.Info("ready")
	err = b.waitForSignal(ctx, opts.Signals, opts.Load)
	close(b.stopping)
	return errors.Join(err, b.shutdown(opts.Signals))
}

// waitForSignal waits for what ends the broker, and reloads meanwhile when asked to.
func (b *server) waitForSignal(ctx context.Context, signals <-chan os.Signal, load func() (config.Loaded, error)) error {
	for {
		select {
		case s := <-signals:
			if s == syscall.SIGHUP {
				_, _ = b.reload(load()) // it has logged what is wrong
				continue
			}
			b.log.Info("stopping", "signal", s.String())
			return nil
		case r := <-b.reloads:
			done, err := b.reload(load())
			r <- reloadOutcome{done, err}
		case <-ctx.Done():
			b.log.Info("stopping")
			return nil
		case err := <-b.listenerErrs:
			b.log.Error("stopping, a listener failed", "err", err)
			return exit.New(exit.Failure, "a listener failed", "the broker has stopped", err.Error())
		}
	}
}

// shutdown ends the broker in order. A second signal, or the deadline, cuts what has not
// ended: nothing that was confirmed is lost by it.
func (b *server) shutdown(signals <-chan os.Signal) error {
	start := time.Now()
	ctx, abort := context.WithTimeout(context.Background(), stopTimeout)
	defer abort()
	done := make(chan error, 1)
	go func() { done <- b.stop(ctx) }()
	for {
		select {
		case err := <-done:
			if err != nil {
				return exit.New(exit.Failure, "did not stop cleanly", b.dataDir.Path, err.Error())
			}
			b.log.Info("stopped", "took", time.Since(start).Round(time.Millisecond))
			return nil
		case s := <-signals:
			if s != syscall.SIGHUP {
				b.log.Warn("cut short by a second signal", "signal", s.String())
				abort()
			}
		case <-ctx.Done():
			return waitAfterAbort(done, b.dataDir.Path)
		}
	}
}

func waitAfterAbort(done <-chan error, path string) error {
	select {
	case err := <-done:
		if err == nil {
			return nil
		}
		return exit.New(exit.Failure, "was cut short", path, fmt.Sprintf("%v; everything confirmed is on disk", err))
	case <-time.After(abortGrace):
		return exit.New(exit.Failure, "was cut short", path, "the disk does not answer; everything confirmed is on disk")
	}
}

// rollback undoes a start that failed half way.
func (b *server) rollback() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	if err := b.stop(ctx); err != nil {
		return exit.New(exit.Failure, "could not undo the start", b.Storage.Path, err.Error())
	}
	return nil
}

// shutdownStack is what was started. It is stopped in reverse order, all steps under one
// deadline; each returns when its goroutines have ended.
type shutdownStack struct{ steps []shutdownStep }

type shutdownStep struct {
	name string
	stop func(context.Context) error
}

func (k *shutdownStack) push(name string, stop func(context.Context) error) {
	k.steps = append(k.steps, shutdownStep{name, stop})
}

// stop calls every step, also behind one that failed, and once only.
func (k *shutdownStack) stop(ctx context.Context) error {
	var errs []error
	for len(k.steps) > 0 {
		last := k.steps[len(k.steps)-1]
		k.steps = k.steps[:len(k.steps)-1]
		if err := last.stop(ctx); err != nil {
			errs = append(errs, fmt.Errorf("stop %s: %w", last.name, err))
		}
	}
	return errors.Join(errs...)
}
