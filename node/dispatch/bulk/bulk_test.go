package bulk

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
	"penstock/node/internal/testbed"
)

type request struct {
	Binary bool `json:"binary,omitempty"`
}

func (q request) WantsBinary() bool { return q.Binary }

type text string

func (s *text) Encode() []byte { return []byte(*s) }

func (s *text) Decode(data []byte) error {
	*s = text(data)
	return nil
}

const method peer.Method[request, text] = "test"

func serve(context.Context, request) (text, error) { return "hello", nil }

func TestAResponseIsBinaryOnlyIfTheRequestAsksForThat(t *testing.T) {
	b := testbed.New(t)
	Handle(b, method, serve)

	for body, want := range map[string]string{`{}`: `"hello"`, `{"binary":true}`: `hello`} {
		got, err := b.Call(t.Context(), "n1", string(method), []byte(body))
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	}

	for _, binary := range []bool{false, true} {
		got, err := Call(t.Context(), b, "n1", method, request{Binary: binary})
		require.NoError(t, err)
		require.EqualValues(t, "hello", got)
	}
}
