package doctor

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"
	"strings"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/edge"
)

// maxCheckedTopics bounds how many cloud topics of one wildcard route are checked for subscriptions.
const maxCheckedTopics = 50

// errNotFound is the cloud admin API's 404.
var errNotFound = errors.New("not found")

// cloudTarget is where a route writes. Its names may contain "*".
type cloudTarget struct{ namespace, topic string }

func (t cloudTarget) String() string { return t.namespace + "/" + t.topic }

func (t cloudTarget) wildcard() bool { return strings.Contains(t.topic, "*") }

// checkCloudPolicies checks that the cloud keeps what the routes send, and keeps it once. Pulsar's
// binary protocol reveals neither, so this takes the cloud's admin API.
func (d *doctor) checkCloudPolicies(ctx context.Context) {
	if d.Uplink.URL == "" {
		return
	}

	auth, _ := creds.UplinkAuth(&d.Config, slog.New(slog.DiscardHandler))
	d.proxy = auth.Proxy
	credentials := &d.CloudCredentials
	if strings.HasPrefix(d.CloudAdmin, "https://") || strings.HasPrefix(d.Uplink.URL, "pulsar://") {
		// never downgrade the uplink's token to plain text
		credentials.TokenFile = cmp.Or(credentials.TokenFile, d.Uplink.TokenFile)
	}

	credentials.CAFile = cmp.Or(credentials.CAFile, d.Uplink.CAFile)

	unverified := Warn
	if d.CloudAdmin == "" { // A gateway's token cannot read the policies, so this is the usual case.
		unverified = Note
	}

	o := config.UplinkOptions(&d.Config, d.Edge.ID)
	for _, name := range o.Targets() {
		i := strings.LastIndex(name, "/")
		t := cloudTarget{name[:i], name[i+1:]}
		advice := "on a hub or on Pulsar, wayside fleet add and prepare-cloud set this for their namespaces; " +
			"to verify " + t.namespace + ", pass --cloud-admin URL and an administrator's --token-file"

		if err := d.checkRetention(ctx, t); err != nil {
			d.report(unverified, "retention",
				fmt.Sprintf(
					"%s: not verified (%v); without retention or a subscription the cloud discards what it receives",
					t, err),
				advice)
		}

		if err := d.checkDeduplication(ctx, t); err != nil {
			d.report(unverified, "deduplication",
				fmt.Sprintf("%s: not verified (%v); without deduplication messages can arrive twice", t, err),
				advice)
		}
	}
}

// checkRetention reports a finding, or returns why it cannot.
func (d *doctor) checkRetention(ctx context.Context, t cloudTarget) error {
	const check = "retention"
	advice := fmt.Sprintf(
		"run: pulsar-admin namespaces set-retention %s --time 7d --size 10G, or create a subscription", t.namespace)
	var policy *struct{ RetentionTimeInMinutes, RetentionSizeInMB int64 }
	if err := d.cloudPolicy(ctx, t, "retention", "retention", &policy); err != nil {
		return err
	}

	if policy != nil && policy.RetentionTimeInMinutes != 0 && policy.RetentionSizeInMB != 0 {
		d.report(OK, check, t.String()+" has a retention policy", "")
		return nil
	}

	defaults, defaultsErr := d.cloudDefaults(ctx)
	isSet := func(name string) bool { return cmp.Or(defaults[name], "0") != "0" }
	hasDefault := defaultsErr == nil && isSet("defaultRetentionTimeInMinutes") && isSet("defaultRetentionSizeInMB")
	if policy == nil && hasDefault {
		d.report(OK, check, t.String()+" has the cloud's default retention", "")
		return nil
	}

	unsubscribed, err := d.unsubscribedTopic(ctx, t)
	switch {
	case err != nil:
		return err
	case unsubscribed != "" && policy == nil && defaultsErr != nil:
		d.report(Warn, check, unsubscribed+" has no subscription and no retention policy: "+
			"the cloud discards its messages unless it has a default retention, which was not verified", advice)
	case unsubscribed != "":
		d.report(Fail, check, unsubscribed+" has neither retention nor a subscription: the cloud discards its messages",
			advice)
	case t.wildcard():
		d.report(Warn, check, t.String()+" has no retention: existing topics have subscriptions, "+
			"but the cloud would discard the messages of a new topic", advice)
	default:
		d.report(OK, check, t.String()+" has a subscription", "")
	}

	return nil
}

// unsubscribedTopic returns a topic of t without a subscription, t itself if none exists yet,
// or "" if all have one.
func (d *doctor) unsubscribedTopic(ctx context.Context, t cloudTarget) (string, error) {
	var plain, partitioned []string
	path := "persistent/" + t.namespace
	if err := errors.Join(d.cloudGet(ctx, path, &plain),
		d.cloudGet(ctx, path+"/partitioned", &partitioned)); err != nil {
		return "", err
	}

	pattern, err := regexp.Compile("^" + strings.ReplaceAll(regexp.QuoteMeta(t.topic), `\*`, ".*") + "$")
	if err != nil {
		return "", err
	}

	checked := 0
	for _, full := range append(partitioned, plain...) {
		name, err := edge.ParseTopicName(full)
		_, partition := name.Partition()
		internal := strings.HasPrefix(name.Local, "__") || (t.wildcard() && partition >= 0)
		if err != nil || internal || !pattern.MatchString(name.Local) {
			continue
		}

		checked++
		if checked > maxCheckedTopics {
			return "", fmt.Errorf("no retention, and more than %d topics to check for subscriptions", maxCheckedTopics)
		}

		var subscriptions []string
		err = d.cloudGet(ctx, "persistent/"+t.namespace+"/"+name.Local+"/subscriptions", &subscriptions)
		if err != nil && !errors.Is(err, errNotFound) {
			return "", err
		}

		if len(subscriptions) == 0 {
			return t.namespace + "/" + name.Local, nil
		}
	}

	if checked == 0 {
		return t.String(), nil
	}

	return "", nil
}

// checkDeduplication reports a finding, or returns why it cannot.
func (d *doctor) checkDeduplication(ctx context.Context, t cloudTarget) error {
	var enabled *bool
	if err := d.cloudPolicy(ctx, t, "deduplicationEnabled", "deduplication", &enabled); err != nil {
		return err
	}

	if enabled == nil {
		defaults, err := d.cloudDefaults(ctx)
		if err != nil {
			return fmt.Errorf("no policy is set, and the cloud's default cannot be read: %w", err)
		}

		enabled = new(defaults["brokerDeduplicationEnabled"] == "true")
	}

	if *enabled {
		d.report(OK, "deduplication", t.String()+": deduplication is on", "")
	} else {
		d.report(Warn, "deduplication", t.String()+": deduplication is off, so messages can arrive twice",
			"run: pulsar-admin namespaces set-deduplication "+t.namespace+" --enable")
	}

	return nil
}

// cloudPolicy reads the topic's policy or else the namespace's into *policy, which stays nil if
// neither is set.
func (d *doctor) cloudPolicy(ctx context.Context, t cloudTarget, ofTopic, ofNamespace string, policy any) error {
	if strings.Contains(t.namespace, "*") {
		return errors.New("the namespace depends on the topic or the edge ID")
	}

	var raw json.RawMessage
	if !t.wildcard() {
		// This fails if the topic does not exist yet or topic policies are disabled; the namespace decides then.
		_ = d.cloudGet(ctx, "persistent/"+t.String()+"/"+ofTopic, &raw)
	}

	if raw == nil || string(raw) == "null" {
		return d.cloudGet(ctx, "namespaces/"+t.namespace+"/"+ofNamespace, policy)
	}

	return json.Unmarshal(raw, policy)
}

// cloudDefaults returns the cloud broker's configuration. Only a superuser may read it.
func (d *doctor) cloudDefaults(ctx context.Context) (defaults map[string]string, err error) {
	err = d.cloudGet(ctx, "brokers/configuration/runtime", &defaults)
	return defaults, err
}

// cloudGet decodes a resource of the cloud's admin API into value. An empty response leaves value unchanged.
func (d *doctor) cloudGet(ctx context.Context, path string, value any) error {
	if d.CloudAdmin == "" {
		return errors.New("--cloud-admin URL is not given")
	}

	ctx, cancel := context.WithTimeout(ctx, adminclient.ReadTimeout)
	defer cancel()

	client := adminclient.New(d.CloudAdmin, d.CloudCredentials)
	client.Proxy = d.proxy
	status, raw, err := client.Do(ctx, http.MethodGet, "/admin/v2/"+path, nil)

	switch {
	case err != nil:
		forCloud := strings.NewReplacer("--admin",
			"--cloud-admin", "; check that it is running and that the address matches listen.admin", "")
		return errors.New(forCloud.Replace(err.Error()))
	case status == http.StatusNotFound:
		return fmt.Errorf("%s: %w", path, errNotFound)
	case status != http.StatusOK && status != http.StatusNoContent:
		return fmt.Errorf("%s: %d %s", path, status, http.StatusText(status))
	case len(bytes.TrimSpace(raw)) == 0:
		return nil
	}

	return json.Unmarshal(raw, value)
}
