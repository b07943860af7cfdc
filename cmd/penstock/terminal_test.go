package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

// screen is a buffer that claims to be a terminal.
type screen struct{ bytes.Buffer }

func (*screen) IsTerminal() bool { return true }

func TestNoCommandPassesControlCharactersToATerminal(t *testing.T) {
	const evil = "evil\u009b2J\u202e\u2066\x7f"
	const line = `{"specversion":"1.0","id":"` + "\u202e" + `","source":"/s","type":"t","data":"` + evil + `","penstockindex":5,"penstockordinal":0}` + "\n"
	f := newFake(t, nil)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Penstock-Applied", "9")
		w.Header().Set("Penstock-Next", "10.0")
		switch r.URL.Path {
		case "/v1/channels/c/events", "/v1/dlq/export":
			fmt.Fprint(w, line)
		case "/v1/dlq":
			fmt.Fprint(w, `{"dead_letters":[{"reason":"`+evil+`"}]}`)
		case "/v1/dlq/" + letterID(1):
			fmt.Fprint(w, `{"reason":"`+evil+`"}`)
		default: // a server that is not Penstock
			http.Error(w, evil+"\x1b[2J\r\x9b.", http.StatusTeapot)
		}
	})
	for _, command := range []string{"dlq show --id " + letterID(1), "dlq list", "dlq export", "tail c -n 1", "channel list", "cluster status"} {
		for _, output := range []string{"table", "json"} {
			var out screen
			a := &app{stdout: &out, stderr: &out}
			a.run(t.Context(), append(strings.Fields(command), "-o", output, "--addr", f.URL))
			require.Contains(t, out.String(), "evil", command)
			require.True(t, utf8.Valid(out.Bytes()), command)
			require.False(t, strings.ContainsAny(out.String(), "\u009b\u202e\u2066\x7f\x1b\r"), "%s: %q", command, out.String())
		}
	}

	_, out, _ := cli(t, f, "", "dlq", "show", "--id", letterID(1), "-o", "json")
	var shown struct{ Reason string }
	require.NoError(t, json.Unmarshal([]byte(out), &shown))
	require.Equal(t, evil, shown.Reason, "escaping keeps the meaning of JSON")
	for _, command := range []string{"tail c -n 1 -o json", "dlq export"} {
		_, out, _ = cli(t, f, "", strings.Fields(command)...)
		require.Equal(t, line, out, "a pipe gets events byte for byte")
	}
}

func TestCSVSplitsNoCharacterOnATerminal(t *testing.T) {
	text := strings.Repeat("東😀é", 30_000)

	var tail screen
	tailOf(t, &app{stdout: &tail, stderr: &tail}, tailLine(`"`+text+`"`), 2, "-o", "csv")
	require.Equal(t, 2, strings.Count(tail.String(), text))

	var list screen
	f, _ := pagedLetters(t, []apitype.DeadLetter{{ID: "first", Reason: text}})
	(&app{stdout: &list, stderr: &list}).run(t.Context(), []string{"dlq", "list", "-o", "csv", "--addr", f.URL})
	require.Equal(t, 1, strings.Count(list.String(), text))
}

func TestPayloadsAreEscapedWhereverAWriteEnds(t *testing.T) {
	const payload = "é東😀\u009b\u202e \xe6\x9d \x9b\n"

	for size := 1; size <= len(payload); size++ {
		var terminal screen
		out := (&app{stdout: escaper{&terminal}}).payloadOut()
		require.True(t, isTerminal(out))

		for piece := range slices.Chunk([]byte(payload), size) {
			n, err := out.Write(piece)
			require.NoError(t, err)
			require.Equal(t, len(piece), n)
		}
		require.Equal(t, `é東😀\u009b\u202e`+" \ufffd\ufffd \ufffd\n", terminal.String(), "writes of %d bytes", size)
	}
}

func TestNullDeviceIsNotATerminal(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	require.NoError(t, err)
	defer null.Close()

	require.False(t, isTerminal(null))
	require.False(t, isTerminal(escaper{null}))
}
