package postgres

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
)

// charset converts text from the database's encoding to UTF-8. The server could do this itself, but a single unconvertible
// byte would then fail the whole stream or query, and would do so again after every restart.
//
// A nil charset is for text that should be UTF-8 already. A charset is not safe for concurrent use.
type charset struct {
	catalog  querier
	encoding string

	// known caches the server's conversion of each character, with "" for one that cannot be converted. Its size is bounded
	// by the number of characters in the encoding.
	known map[string]string
}

// newCharset returns the charset for a value of server_encoding. SQL_ASCII declares no encoding at all, so it is treated as
// UTF-8.
func newCharset(catalog querier, encoding string) *charset {
	if encoding == "UTF8" || encoding == "SQL_ASCII" {
		return nil
	}
	return &charset{catalog: catalog, encoding: encoding, known: map[string]string{}}
}

// stopConverting makes conn send and expect text in the database's encoding. catalog must be another connection.
func stopConverting(ctx context.Context, conn *pgconn.PgConn, catalog querier) (*charset, error) {
	if err := conn.Exec(ctx, "SET client_encoding = 'SQL_ASCII'").Close(); err != nil {
		return nil, fmt.Errorf("set client_encoding: %w", err)
	}
	return newCharset(catalog, conn.ParameterStatus("server_encoding")), nil
}

// encode returns text in the database's encoding.
func (c *charset) encode(ctx context.Context, text string) (string, error) {
	if c == nil {
		return text, nil
	}

	raw, err := list[[]byte](ctx, c.catalog, `SELECT convert_to($1, 'SQL_ASCII')`, text)
	if err != nil {
		return "", fmt.Errorf("convert %q to %s: %w", text, c.encoding, err)
	}
	return string(raw[0]), nil
}

// decode converts raw to UTF-8. If that is impossible, it returns raw unchanged and false.
func (c *charset) decode(ctx context.Context, raw []byte) (text []byte, ok bool, err error) {
	if c == nil || !slices.ContainsFunc(raw, func(b byte) bool { return b >= utf8.RuneSelf }) {
		return raw, utf8.Valid(raw), nil
	}

	for rest := raw; len(rest) > 0; {
		if rest[0] < utf8.RuneSelf {
			text = append(text, rest[0])
			rest = rest[1:]
			continue
		}

		width := min(c.width(rest[0]), len(rest))
		character, err := c.convert(ctx, rest[:width])
		if character == "" {
			return raw, false, err
		}
		text = append(text, character...)
		rest = rest[width:]
	}
	return text, true, nil
}

// name is decode for the attributes of an event, which must be UTF-8 even if the event is poison.
func (c *charset) name(ctx context.Context, raw string) (string, error) {
	text, _, err := c.decode(ctx, []byte(raw))
	return strings.ToValidUTF8(string(text), "?"), err
}

// width returns the length in bytes of the non-ASCII character that starts with first. Only the EUC encodings have
// multi-byte characters.
func (c *charset) width(first byte) int {
	const shift2, shift3 = 0x8E, 0x8F
	switch {
	case !strings.HasPrefix(c.encoding, "EUC_"):
		return 1
	case first == shift2 && c.encoding == "EUC_TW":
		return 4
	case first == shift3:
		return 3
	}
	return 2
}

// convert asks the server for the UTF-8 form of one character, and returns "" if there is none.
func (c *charset) convert(ctx context.Context, character []byte) (string, error) {
	if text, ok := c.known[string(character)]; ok {
		return text, nil
	}

	text, err := list[[]byte](ctx, c.catalog, `SELECT convert($1, $2, 'UTF8')`, character, c.encoding)
	if err != nil && !hasState(err, stateBadData) {
		return "", fmt.Errorf("convert from %s: %w", c.encoding, err)
	}

	c.known[string(character)] = string(slices.Concat(text...))
	return c.known[string(character)], nil
}
