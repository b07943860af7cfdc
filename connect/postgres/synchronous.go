package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"penstock/plugin"
)

// PostgreSQL takes any replication connection for a synchronous standby if synchronous_standby_names matches it, even a
// logical one. The application's commits would then wait for Penstock, and count it as their second copy.

const synchronousSetting = "synchronous_standby_names"

// synchronousStandbys is the server's setting, with the name that it is matched against.
type synchronousStandbys struct{ setting, ownName string }

// readSynchronousStandbys needs a connection with the same application_name as the replication connection. It asks the
// server for that name, because the server shortens it and replaces some characters.
func readSynchronousStandbys(ctx context.Context, db querier) (synchronousStandbys, error) {
	values, err := list[[]string](ctx, db, `SELECT ARRAY[current_setting($1), current_setting('application_name')]`, synchronousSetting)
	if err != nil {
		return synchronousStandbys{}, fmt.Errorf("read %s: %w", synchronousSetting, err)
	}
	return synchronousStandbys{setting: values[0][0], ownName: values[0][1]}, nil
}

// standbyToken matches a quoted name, a bare word, or the parenthesis that opens the list.
var standbyToken = regexp.MustCompile(`"(?:[^"]|"")*"|[^\s,()"]+|\(`)

// names returns the standbys of the setting, whose forms are "NAME, ..." and "[FIRST | ANY] NUMBER (NAME, ...)".
func (s synchronousStandbys) names() (names []string) {
	for _, token := range standbyToken.FindAllString(s.setting, -1) {
		switch token[0] {
		case '(':
			names = nil // Those were the method and the number.
		case '"':
			names = append(names, strings.ReplaceAll(token[1:len(token)-1], `""`, `"`))
		default:
			names = append(names, token)
		}
	}
	return names
}

// matchSource reports whether the server would take the source for a standby. Quotes keep neither the case of a name, nor
// a * from being a wildcard.
func (s synchronousStandbys) matchSource() bool {
	return slices.ContainsFunc(s.names(), func(name string) bool { return name == "*" || strings.EqualFold(name, s.ownName) })
}

// refusal returns the reason why the source must not stream, or nil.
func (s synchronousStandbys) refusal() error {
	if !s.matchSource() {
		return nil
	}

	// The setting's value comes last, because the node cuts off a long message.
	text := fmt.Sprintf("the source stays disconnected while %s matches it, because commits would wait for it and count it as a standby; "+
		"meanwhile the WAL that its slot retains keeps growing; list the real standbys by name, without * or %q, and the source resumes "+
		"by itself; the setting is now: %s", synchronousSetting, s.ownName, s.setting)
	return plugin.Critical(plugin.WithCode(synchronousSetting, errors.New(text)))
}

// refuseIfSynchronous returns an error unless the source may stream.
func refuseIfSynchronous(ctx context.Context, db querier) error {
	standbys, err := readSynchronousStandbys(ctx, db)
	if err != nil {
		return err
	}
	return standbys.refusal()
}
