package uplink

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"time"

	"wayside/edge"
)

// ProbeResult is what Probe has found out.
type ProbeResult struct {
	Subject     string    // of the cloud's certificate, "" without TLS
	Expires     time.Time // zero without TLS
	Credentials CredentialInfo
	Topic       string // that was asked for last, "" if it did not come to that
}

// Probe connects to the cloud as an Uplink of these Options would, and asks for a topic of
// each route. It makes nothing there. An error says in plain words what fails.
func Probe(ctx context.Context, o Options) (ProbeResult, error) {
	var seen ProbeResult
	if err := o.check(); err != nil {
		return seen, fmt.Errorf("uplink: %w", err)
	}
	wg := newGroup()
	l := newLink(&o, wg)
	defer wg.Wait()
	defer l.close()
	ctx, cancel := context.WithTimeout(ctx, o.OperationTimeout)
	defer cancel()
	conn, err := l.knock(ctx) // the client keeps certificates to itself
	seen.Credentials = l.login.shown()
	if err != nil {
		return seen, err
	}
	if t, ok := conn.conn.(*tls.Conn); ok {
		if all := t.ConnectionState().PeerCertificates; len(all) > 0 {
			seen.Subject, seen.Expires = all[0].Subject.String(), all[0].NotAfter
		}
	}
	conn.close()
	l.doubted.Store(false)
	c, err := l.acquire()
	if err != nil {
		return seen, err
	}
	defer c.release()
	for _, seen.Topic = range o.someTargets() {
		began := time.Now()
		if _, err = c.TopicPartitions(seen.Topic); err != nil {
			reason, _ := l.why(err, began)
			return seen, fmt.Errorf("asked for %s: %s", seen.Topic, reason)
		}
	}
	return seen, nil
}

// Handshake connects and authenticates to a broker, and returns the service URL of
// the first host in url that accepts. It blocks until then, or until every host has
// failed or ctx ends. Its error gives the cause, where the official client would
// report only a timeout.
func Handshake(ctx context.Context, url string, a Auth) (hostURL string, err error) {
	if _, err := Hosts(url); err != nil {
		return "", err
	}
	o := DefaultOptions()
	o.URL, o.Auth = url, a
	l := newLink(&o, newGroup())
	defer l.close()
	conn, err := l.knock(ctx)
	if err != nil {
		return "", err
	}
	conn.close()
	return l.hostURL(conn.host), nil
}

// someTargets are a cloud topic of each route whose namespace is known, with "wayside" for a star;
// without any, one that need not exist.
func (o *Options) someTargets() (all []string) {
	t, _ := parseTable(o.EdgeID, o.URL, o.SelfAddresses, o.Routes) // those that are right
	for _, r := range t.routes {
		sample := func(star string) (edge.TopicName, error) {
			name, err := edge.ParseTopicName(strings.ReplaceAll(r.from.tenant+"/"+r.from.namespace+"/"+r.from.local, "*", star))
			if err == nil {
				name, _, err = t.places(r, name)
			}
			return name, err
		}
		other, _ := sample("other")
		if to, err := sample("wayside"); err == nil && to.NamespaceName() == other.NamespaceName() {
			all = append(all, to.String())
		}
	}
	if all == nil {
		return []string{"persistent://public/default/wayside"}
	}
	return all
}
