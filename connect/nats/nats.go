// Package nats is the connector for NATS JetStream, as a source and as a sink.
package nats

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"penstock/connect/internal/config"
	"penstock/plugin"
)

const (
	// requestTimeout is shorter than the node's timeout, because the server never responds to a request that it forbids.
	requestTimeout = 10 * time.Second
	// maxRequests limits the running requests of one batch.
	maxRequests = 128
)

// settings has the keys that source and sink share.
type settings struct {
	Servers    []string    `json:"servers"`
	Stream     string      `json:"stream"`
	User       string      `json:"user"`
	Password   string      `json:"password"`
	Token      string      `json:"token"`
	JWT        string      `json:"jwt"`
	PrivateKey string      `json:"private_key"`
	TLS        *config.TLS `json:"tls"`
}

func (s settings) validate() error {
	switch {
	case len(s.Servers) == 0 || s.Stream == "":
		return errors.New("servers and stream are required")
	case strings.Contains(strings.Join(s.Servers, ","), "@"):
		return errors.New("servers must not contain credentials: set user and password, or token")
	case (s.User == "") != (s.Password == ""):
		return errors.New("set both user and password, or neither")
	case s.JWT != "" && s.PrivateKey == "":
		return errors.New("jwt needs private_key; both may refer to the same .creds file")
	}
	return nil
}

func (s settings) login() (nats.Option, error) {
	if s.PrivateKey == "" {
		return nats.UserInfo(s.User, s.Password), nil
	}

	pair, err := nkeys.ParseDecoratedUserNKey([]byte(s.PrivateKey))
	if err != nil {
		return nil, fmt.Errorf("read private_key: %w", err)
	}
	if s.JWT != "" {
		return nats.UserJWT(func() (string, error) { return nkeys.ParseDecoratedJWT([]byte(s.JWT)) }, pair.Sign), nil
	}
	public, err := pair.PublicKey()
	return nats.Nkey(public, pair.Sign), err
}

// session is one connection. It never reconnects, so the stream is checked again after every outage.
type session struct {
	conn   *nats.Conn
	js     jetstream.JetStream
	stream jetstream.Stream
}

// connect returns a session whose stream has passed check.
func (s settings) connect(ctx context.Context, check func(context.Context, *session) error) (*session, error) {
	tlsConfig, err := s.TLS.Client()
	if err != nil {
		return nil, err
	}
	login, err := s.login()
	if err != nil {
		return nil, plugin.Auth(err)
	}

	options := []nats.Option{
		nats.Name("penstock"), login, nats.Token(s.Token), nats.NoReconnect(),
		nats.Timeout(requestTimeout / 2), nats.PingInterval(requestTimeout),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}), // describe reports these errors
	}
	if tlsConfig != nil {
		options = append(options, nats.Secure(tlsConfig))
	}

	servers := strings.Join(s.Servers, ",")
	conn, err := nats.Connect(servers, options...)
	if err != nil {
		return nil, classify(fmt.Errorf("connect to %s: %w", servers, err))
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	opened := &session{conn: conn}
	if opened.js, err = jetstream.New(conn); err == nil {
		opened.stream, err = opened.js.Stream(ctx, s.Stream)
	}
	if err == nil {
		err = check(ctx, opened)
	}
	if err != nil {
		defer conn.Close()
		return nil, opened.describe("open stream "+s.Stream, err)
	}
	return opened, nil
}

// try connects and returns the findings for Check. It adds a warning about the permission that cannot be tested.
func (s settings) try(ctx context.Context, check func(context.Context, *session) error, permission, why string) []*plugin.Finding {
	opened, err := s.connect(ctx, check)
	findings := []*plugin.Finding{plugin.Checked("log in and inspect the stream", err)}
	if err != nil {
		return findings
	}

	opened.conn.Close()
	return append(findings, plugin.Warning(permission, errors.New("not tested, because "+why)))
}

// describe adds the connection's last error, because a missing permission otherwise looks like a timeout.
func (s *session) describe(action string, err error) error {
	if err == nil {
		return nil
	}
	if last := s.conn.LastError(); last != nil && !plugin.IsGap(err) {
		err = fmt.Errorf("%w, after %w", err, last)
	}
	return classify(fmt.Errorf("%s: %w", action, err))
}

func classify(err error) error {
	if e, ok := errors.AsType[*jetstream.APIError](err); ok {
		err = plugin.WithCode(strconv.Itoa(int(e.ErrorCode)), err)
	}
	for _, denied := range []error{nats.ErrAuthorization, nats.ErrAuthExpired, nats.ErrAuthRevoked, nats.ErrPermissionViolation} {
		if errors.Is(err, denied) {
			return plugin.Auth(err)
		}
	}
	return err
}
