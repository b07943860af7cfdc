// Package kafka reads topics into a channel, and writes events to a topic in transactions.
//
// The source assigns all partitions to itself and resumes from the offsets in Penstock's log, so no consumer group
// takes part. The sink writes events and their marks in one transaction. docs/guides/connectors/kafka.md has the guarantees.
package kafka

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"penstock/connect/internal/config"
	"penstock/plugin"
)

// retryTimeout limits the client's own retries of a request, so that the node learns the reason for a failure.
const retryTimeout = 5 * time.Second

// connection has the settings that source and sink share.
type connection struct {
	Brokers []string    `json:"brokers"`
	TLS     *config.TLS `json:"tls"`
	SASL    *login      `json:"sasl"`
}

type login struct {
	Mechanism string `json:"mechanism"`
	Username  string `json:"username"`
	Password  string `json:"password"`
	// OAuth2 and Extensions are for OAUTHBEARER, which has no username and password.
	OAuth2     *tokenSource      `json:"oauth2"`
	Extensions map[string]string `json:"extensions"`
}

func (c connection) validate() error {
	switch {
	case len(c.Brokers) == 0:
		return errors.New("brokers: want a list of HOST:PORT")
	case c.SASL == nil:
		return nil
	}
	return c.SASL.validate()
}

func (l *login) validate() error {
	switch bearer := l.Mechanism == "OAUTHBEARER"; {
	case bearer && l.Username+l.Password != "":
		return errors.New("sasl: OAUTHBEARER wants oauth2, not username and password")
	case bearer:
		return l.OAuth2.validate()
	case l.OAuth2 != nil || l.Extensions != nil:
		return errors.New("sasl: oauth2 and extensions need the mechanism OAUTHBEARER")
	case l.Username == "" || l.Password == "":
		return errors.New("sasl: want username and password")
	}
	return oneOf("sasl.mechanism", l.Mechanism, "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
}

func oneOf(key, value string, allowed ...string) error {
	if !slices.Contains(allowed, value) {
		return fmt.Errorf("%s: %q is not one of %s", key, value, strings.Join(allowed, ", "))
	}
	return nil
}

var topicName = regexp.MustCompile(`^[a-zA-Z0-9._-]{1,249}$`)

func validateTopic(key, name string) error {
	if !topicName.MatchString(name) {
		return fmt.Errorf("%s: %q is not a topic name; want 1 to 249 letters, digits, '.', '_' or '-'", key, name)
	}
	return nil
}

// client creates a client, which connects on first use.
func (c connection) client(opts ...kgo.Opt) (*kgo.Client, error) {
	tls, err := c.TLS.Client()
	if err != nil {
		return nil, err
	}

	opts = append(opts, kgo.SeedBrokers(c.Brokers...), kgo.ClientID("penstock"), kgo.DialTLSConfig(tls),
		kgo.RetryTimeout(retryTimeout), kgo.MetadataMinAge(250*time.Millisecond))
	if c.SASL != nil {
		opts = append(opts, kgo.SASL(c.SASL.mechanism(c.TLS)))
	}
	return kgo.NewClient(opts...)
}

func (l *login) mechanism(tls *config.TLS) sasl.Mechanism {
	switch auth := (scram.Auth{User: l.Username, Pass: l.Password}); l.Mechanism {
	case "SCRAM-SHA-256":
		return auth.AsSha256Mechanism()
	case "SCRAM-SHA-512":
		return auth.AsSha512Mechanism()
	case "OAUTHBEARER":
		return oauth.Oauth(func(ctx context.Context) (oauth.Auth, error) {
			token, err := l.OAuth2.get(ctx, tls)
			return oauth.Auth{Token: token, Extensions: l.Extensions}, err
		})
	}
	return plain.Auth{User: l.Username, Pass: l.Password}.AsMechanism()
}

// check logs in, and then adds the findings of more.
func (c connection) check(ctx context.Context, more func(context.Context, *kgo.Client) []*plugin.Finding) []*plugin.Finding {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()

	client, err := c.client()
	if err == nil {
		defer client.Close()
		err = client.Ping(ctx)
	}

	findings := []*plugin.Finding{plugin.Checked("connect and log in", err)}
	if err != nil {
		return findings
	}
	return append(findings, more(ctx, client)...)
}

// beforeDeadline returns a context that expires shortly before ctx. This leaves time to respond, because the node kills a
// plugin that misses a call's deadline.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)*9/10)
	}
	return context.WithCancel(ctx)
}

// awaitCoordinator retries f while a coordinator is not ready. A new cluster makes its coordinators on first use.
func awaitCoordinator(ctx context.Context, f func() error) error {
	for {
		err := f()
		if !isAny(err, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress, kerr.NotCoordinator) || timeLeft(ctx) < time.Second {
			return err
		}

		select {
		case <-time.After(250 * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// classify marks rejected credentials and missing ACLs. All other errors are transient, because an operator can fix them.
func classify(err error) error {
	err = withCode(err)
	if isAny(err, kerr.SaslAuthenticationFailed, kerr.UnsupportedSaslMechanism, kerr.TopicAuthorizationFailed,
		kerr.ClusterAuthorizationFailed, kerr.TransactionalIDAuthorizationFailed) {
		return plugin.Auth(err)
	}
	return err
}

func withCode(err error) error {
	if e, ok := errors.AsType[*kerr.Error](err); ok {
		return plugin.WithCode(e.Message, err)
	}
	return err
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
