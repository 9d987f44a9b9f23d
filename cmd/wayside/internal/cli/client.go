package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	pulsarlog "github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/uplink"
)

const (
	dialTimeout       = 5 * time.Second  // to connect to a broker
	operationTimeout  = 15 * time.Second // to create a producer or a consumer
	closeTimeout      = 5 * time.Second  // to say goodbye after a signal
	clientMemoryLimit = 8 << 20          // bytes of messages on their way
)

// clientFlags are the flags of every command that is a client of a broker.
type clientFlags struct {
	url     string
	verbose bool
}

func (f *clientFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.url, "url", "pulsar://localhost:6650", "`URL` of the broker, Wayside or any Pulsar")
	c.Flags().BoolVarP(&f.verbose, "verbose", "v", false, "log what the client does, to standard error")
}

// connect returns an official client. Whether somebody listens is asked first: the
// client itself would try for a long time.
func (f *clientFlags) connect(ctx context.Context, credentials adminclient.Credentials, stderr io.Writer) (pulsar.Client, error) {
	hosts, err := uplink.Hosts(f.url)
	if err != nil {
		return nil, exit.New(exit.Usage, "wrong usage", "--url "+f.url, "write pulsar://HOST:PORT")
	}
	if err := host.DialAny(ctx, hosts...); err != nil {
		return nil, exit.New(exit.Unreachable, "no broker answers", f.url, fmt.Sprintf("%v; start one with wayside serve, or name another with --url", exit.NetCause(err)))
	}
	hostURL, err := f.handshake(ctx, credentials)
	if err != nil {
		return nil, err
	}
	logger := slog.New(slog.DiscardHandler)
	if f.verbose {
		logger = slog.New(slog.NewTextHandler(stderr, nil))
	}
	var login pulsar.Authentication
	if credentials.TokenFile != "" {
		login = pulsar.NewAuthenticationTokenFromFile(credentials.TokenFile)
	}
	client, err := pulsar.NewClient(pulsar.ClientOptions{
		URL:            hostURL,
		Authentication: login,

		TLSTrustCertsFilePath: credentials.CAFile, TLSValidateHostname: true,

		ConnectionTimeout: dialTimeout,
		OperationTimeout:  operationTimeout,
		MemoryLimitBytes:  clientMemoryLimit,
		Logger:            pulsarlog.NewLoggerWithSlog(logger),
		MetricsRegisterer: prometheus.NewRegistry(),
		Description:       "wayside",
	})
	if err != nil {
		return nil, exit.New(exit.Failure, "cannot use the broker", f.url, err.Error())
	}
	return client, nil
}

// handshake finds out at once, and in words, why the broker would not let the client in.
// It returns the URL of a host that works.
func (f *clientFlags) handshake(ctx context.Context, credentials adminclient.Credentials) (string, error) {
	if _, err := credentials.ReadToken(); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, operationTimeout)
	defer cancel()
	hostURL, err := uplink.Handshake(ctx, f.url, credentials.PulsarAuth())
	if err != nil {
		words := strings.NewReplacer("the cloud", "the broker", "in uplink.auth", "by --token-file", "uplink.tls.ca_file", "--ca-file")
		return "", exit.New(exit.Failure, "not let in", f.url, words.Replace(err.Error()))
	}
	return hostURL, nil
}

// withAdvice is what the official client says of a topic, and what to do where it is usual.
func withAdvice(err error) string {
	switch text := err.Error(); {
	case strings.Contains(text, "AuthorizationError"):
		return text + "; this role lacks the right: an administrator grants it by POST /admin/v2/namespaces/TENANT/NAMESPACE/permissions/ROLE"
	case strings.Contains(text, "TopicNotFound"):
		return text + "; is the name right, and does its namespace exist?"
	case strings.Contains(text, "Quota"), errors.Is(err, context.DeadlineExceeded), errors.Is(err, pulsar.ErrSendTimeout):
		return text + "; the broker may be full or unable to write: see wayside status"
	default:
		return text
	}
}

// parseTopic accepts a topic in any form that people write.
func parseTopic(s string) (string, error) {
	name, err := edge.ParseTopicName(s)
	if err != nil && strings.Count(s, "/") == 2 {
		return "", exit.New(exit.Usage, "wrong topic", s, err.Error())
	}
	if err != nil {
		return "", exit.New(exit.Usage, "wrong topic", s, "write temperature, tenant/namespace/topic or persistent://tenant/namespace/topic")
	}
	return name.String(), nil
}

// withGracePeriod ends closeTimeout after ctx does. Sends get it, so that a signal does not take
// back what is on its way.
func withGracePeriod(ctx context.Context) (context.Context, context.CancelFunc) {
	late, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		timer := time.AfterFunc(closeTimeout, cancel)
		context.AfterFunc(late, func() { timer.Stop() })
	})
	return late, func() {
		stop()
		cancel()
	}
}

// closeWithTimeout closes something of the client's, which may wait for a broker that is gone,
// and does not wait for ever.
func closeWithTimeout(closers ...func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, c := range closers {
			c()
		}
	}()
	select {
	case <-done:
	case <-time.After(closeTimeout):
	}
}
