package client

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestExportFailsIfAProxyHidesThatItWasAborted(t *testing.T) {
	for body, want := range map[string]error{"": nil, "{}\n": nil, "{}\n{": io.ErrUnexpectedEOF} {
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) }))
		defer proxy.Close()
		c, err := New(Config{Addresses: []string{proxy.URL}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		if err := c.Export(t.Context(), DeadLetterFilter{}, io.Discard); !errors.Is(err, want) {
			t.Errorf("export of %q: got %v, want %v", body, err, want)
		}
	}
}
