package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/stretchr/testify/require"

	"penstock/client"
)

func tailLine(data string) string {
	return `{"specversion":"1.0","id":"a","source":"/s","type":"t","penstockindex":5,"penstockordinal":0,"data":` + data + "}\n"
}

// tailOf runs tail on a page that has the same line many times.
func tailOf(t *testing.T, a *app, line string, count int, flags ...string) {
	f := newFake(t, nil)
	f.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, strings.Repeat(line, count)) })
	a.run(t.Context(), append([]string{"tail", "c", "--addr", f.URL, "-n", fmt.Sprint(count)}, flags...))
}

func TestShownDataIsItsFirstWords(t *testing.T) {
	pieces := []string{"a", "word", " ", "\n\t ", "\u00a0", "\u0085", "\u2028", "\x1b", "\u202e", "ü", "東京", "😀", strings.Repeat("😀", 30), strings.Repeat(" ", 90)}
	random := rand.New(rand.NewPCG(1, 2))

	for range 20_000 {
		var data string
		for range random.IntN(80) {
			data += pieces[random.IntN(1+random.IntN(len(pieces)))]
		}

		want := sanitize(strings.Join(strings.Fields(data[:min(len(data), 4*maxShownData)]), " "))
		if characters := []rune(want); len(characters) > maxShownData {
			want = string(characters[:maxShownData]) + "…"
		}
		require.Equal(t, want, string(appendShownData(nil, []byte(data))), "%q", data)
	}

	require.Equal(t, "(2 bytes)", string(appendShownData(nil, []byte("a\xff"))))
}

func TestEveryHiddenCharacterControlsATerminal(t *testing.T) {
	for r := range rune(unicode.MaxRune + 1) {
		want := r != '\n' && r != '\t' && unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
		if controlsTerminal(r) != want {
			t.Fatalf("%U: want %t", r, want)
		}
	}
}

func TestTailSplitsNoCharacterOnATerminal(t *testing.T) {
	for _, characters := range []int{1000, 100_000} {
		line := tailLine(`"` + strings.Repeat("東", characters) + `"`)
		count := 500_000 / characters

		var out screen
		tailOf(t, &app{stdout: &out, stderr: &out}, line, count, "-o", "json")
		require.True(t, out.String() == strings.Repeat(line, count), "lines of %d characters", characters)
	}
}

func TestTailShowsProgressOnlyWhileItWritesToAFile(t *testing.T) {
	line := tailLine(`"` + strings.Repeat("x", progressStepBytes) + `"`)
	messages := func(stdout io.Writer, flags ...string) string {
		var stderr screen
		tailOf(t, &app{stdout: stdout, stderr: &stderr}, line, 3, flags...)
		return stderr.String()
	}

	require.Regexp(t, `read 1 event, .*\r\x1b\[K$`, messages(new(bytes.Buffer)))
	require.Empty(t, messages(new(bytes.Buffer), "--follow"))
	require.Empty(t, messages(new(screen)))

	reader, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer reader.Close()
	defer pipe.Close()
	require.Empty(t, messages(pipe))
}

func BenchmarkPrintEvent(b *testing.B) {
	for name, text := range map[string]string{"ASCII": "a box of things", "Japanese": "東京都の箱"} {
		b.Run(name, func(b *testing.B) {
			data := "[" + strings.Repeat(`{"title":"`+text+`","quantity":3},`, 24) + "0]"
			e := client.TailEvent{Raw: []byte(tailLine(data)), AcceptedAt: time.Unix(1, 0)}
			a, out := &app{output: "table"}, bufio.NewWriter(io.Discard)

			b.ReportAllocs()
			for b.Loop() {
				require.NoError(b, a.printEvent(out, e))
			}
		})
	}
}
