package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/connect/internal/config"
	"penstock/plugin"
)

const (
	connectTimeout = 10 * time.Second

	// maxName is the length in bytes at which PostgreSQL silently truncates an identifier.
	maxName = 63
)

// connection has the settings that source and sink share.
type connection struct {
	URL      string      `json:"url"`
	Password string      `json:"password"`
	TLS      *config.TLS `json:"tls"`
}

// fileParameter matches the URL parameters that would let a spec read files outside the node's secret directories. It is
// applied to the whole URL, because pgx and net/url may disagree about where the query starts.
var fileParameter = regexp.MustCompile(`[?&][\s+]*(passfile|service|servicefile|sslcert|sslkey|sslrootcert)[\s+]*=`)

// validate checks the settings. Its errors never quote the URL, which may contain a password.
func (c connection) validate() error {
	u, err := url.Parse(c.URL)
	unescaped, escapeErr := url.PathUnescape(c.URL)
	// pgx reads any other text as KEY=VALUE pairs, even if it begins with POSTGRES://. Those would escape the checks below.
	isURL := strings.HasPrefix(c.URL, "postgres://") || strings.HasPrefix(c.URL, "postgresql://")
	if err != nil || escapeErr != nil || !isURL {
		return errors.New("url must have the form postgres://USER@HOST:PORT/DATABASE")
	}

	query := u.Query()
	if _, set := u.User.Password(); set || query.Has("password") {
		return errors.New("url must not contain a password: set password to a reference such as ${file:/path}")
	}
	if m := fileParameter.FindStringSubmatch(unescaped); m != nil {
		return fmt.Errorf("url must not have the parameter %s: use password and tls", m[1])
	}
	if c.TLS != nil && query.Has("sslmode") {
		return errors.New("set either tls or the url's sslmode, because tls always means verify-full")
	}
	return nil
}

// connect returns a pool that has logged in once. The pool replaces broken connections.
//
// Callers must not rely on session state, because a pooler may give each transaction a different connection. For this
// reason, all parameters are sent as text and the server infers their types. Statements that use unqualified names must run
// inside transact.
func (c connection) connect(ctx context.Context) (*pgxpool.Pool, error) {
	settings, err := pgxpool.ParseConfig(c.URL)
	if err != nil {
		return nil, plugin.Permanent(fmt.Errorf("url: %w", err))
	}

	// A prepared statement would keep its parameters' types after DDL, and a pooler would lose it.
	settings.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec

	conn := &settings.ConnConfig.Config
	conn.Password = c.Password
	conn.ConnectTimeout = cmp.Or(conn.ConnectTimeout, connectTimeout)
	conn.RuntimeParams["application_name"] = cmp.Or(conn.RuntimeParams["application_name"], "penstock")
	conn.RuntimeParams["client_encoding"] = "UTF8"
	conn.OnNotice = noteCancelledWait
	if err := c.requireTLS(conn); err != nil {
		return nil, err
	}

	pool, err := pgxpool.NewWithConfig(ctx, settings)
	if err != nil {
		return nil, fmt.Errorf("create the pool: %w", err)
	}
	if err := pool.Ping(ctx); err != nil {
		pool.Close()
		return nil, classify(err)
	}
	return pool, nil
}

// requireTLS applies the TLS settings, if any, to conn. That includes its fallbacks, one of which is plaintext by default.
func (c connection) requireTLS(conn *pgconn.Config) error {
	base, err := c.TLS.Client()
	if base == nil {
		return err
	}

	if conn.SSLNegotiation == "direct" {
		base.NextProtos = []string{"postgresql"} // the server requires ALPN from a client that begins with the handshake
	}

	for _, fallback := range conn.Fallbacks {
		fallback.TLSConfig = base.Clone()
		fallback.TLSConfig.ServerName = cmp.Or(base.ServerName, fallback.Host)
	}

	base.ServerName = cmp.Or(base.ServerName, conn.Host)
	conn.TLSConfig = base
	return nil
}

// begin holds the statements that start a transaction. They override three server defaults: every statement must see the
// latest commits for marks to work, a frozen owner must not hold its locks forever, and a commit must be on disk before it
// is reported to the node. They also reset any role and search_path that another client of a pooler has left on the
// connection.
var begin = []string{
	`BEGIN ISOLATION LEVEL READ COMMITTED`,
	`SET LOCAL role TO DEFAULT`,
	`SET LOCAL search_path TO DEFAULT`,
	`SET LOCAL idle_in_transaction_session_timeout = '30s'`,
	`SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'`,
}

// transact runs f in a transaction, and commits durably if f returns nil.
func transact(ctx context.Context, pool *pgxpool.Pool, f func(pgx.Tx) error) error {
	return pgx.BeginTxFunc(ctx, pool, pgx.TxOptions{BeginQuery: strings.Join(begin, ";")}, f)
}

// SQLSTATE codes and classes, from appendix A of PostgreSQL's manual.
const (
	stateBadData     = "22"
	stateConstraint  = "23"
	stateForeignKey  = "23503"
	stateCheck       = "23514"
	stateDuplicate   = "23505"
	stateBadLogin    = "28"
	stateNoPrivilege = "42501"
	stateOverLimit   = "54"
	stateRaised      = "P0"
)

// hasState reports whether err is a server error with one of the given SQLSTATE codes or classes.
func hasState(err error, states ...string) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && slices.ContainsFunc(states, func(s string) bool { return strings.HasPrefix(e.Code, s) })
}

// classify marks rejected credentials. Other errors keep their class.
func classify(err error) error {
	if hasState(err, stateBadLogin, stateNoPrivilege) {
		return plugin.Auth(err)
	}
	return err
}

// tableName is TABLE or SCHEMA.TABLE, spelled as in the catalog and without quotes.
type tableName string

func (n tableName) validate(key string) error {
	parts := strings.Split(string(n), ".")
	if len(parts) > 2 || slices.ContainsFunc(parts, func(p string) bool { return p == "" || len(p) > maxName }) {
		return fmt.Errorf("%s must be TABLE or SCHEMA.TABLE, with 1 to %d bytes in each name", key, maxName)
	}
	return nil
}

func (n tableName) sql() string { return quote(strings.Split(string(n), ".")...) }

// quote returns a name, possibly qualified, that is safe in SQL.
func quote(parts ...string) string { return pgx.Identifier(parts).Sanitize() }

// querier is a pool or a transaction.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// list returns the only column of a query's rows.
func list[T any](ctx context.Context, db querier, sql string, args ...any) ([]T, error) {
	rows, err := db.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[T])
}
