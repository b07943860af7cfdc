package event

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var errHeavy = errors.New("heavy work")

// lightWorkOnly is the body of a request that gets no core.
type lightWorkOnly struct{ io.Reader }

func (lightWorkOnly) Work(n int) error {
	if n > 64<<10 {
		return errHeavy
	}
	return nil
}

func TestManyShortLinesAreHeavyWork(t *testing.T) {
	parse := func(body string) error {
		_, err := ParseHTTP(http.Header{"Content-Type": {"application/x-ndjson"}}, lightWorkOnly{strings.NewReader(body)},
			Limits{}, Defaults{Source: "s", Type: "t"}, func() string { return "id" })
		return err
	}
	require.NoError(t, parse(strings.Repeat("1\n", 1000)))
	require.ErrorIs(t, parse(strings.Repeat("1\n", 10_000)), errHeavy)
	require.ErrorIs(t, parse(strings.Repeat("\n", 10_000)), errHeavy)
}
