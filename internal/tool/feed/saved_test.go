package feed

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"hash/crc32"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"

	"penstock/client/apitype"
)

func gzipped(text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = io.WriteString(w, text)
	_ = w.Close()
	return b.String()
}

func utf16(order unicode.Endianness) func(string) string {
	return func(text string) string {
		saved, _ := unicode.UTF16(order, unicode.UseBOM).NewEncoder().String(text)
		return saved
	}
}

var waysToSave = map[string]func(string) string{
	"plain":         func(text string) string { return text },
	"UTF-8 mark":    func(text string) string { return "\ufeff" + text },
	"UTF-16LE":      utf16(unicode.LittleEndian),
	"UTF-16BE":      utf16(unicode.BigEndian),
	"gzip":          gzipped,
	"gzip of UTF16": func(text string) string { return gzipped(utf16(unicode.LittleEndian)(text)) },
	"two gzips":     func(text string) string { return gzipped(text[:3]) + gzipped(text[3:]) },
}

func cloudEvents(n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprintf(`{"specversion":"1.0","id":"e%d","source":"/s","type":"t","data":"]},\""}`, i))
	}
	return all
}

func TestSavedFilesGiveTheSameEvents(t *testing.T) {
	for name, save := range waysToSave {
		t.Run(name, func(t *testing.T) {
			asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
				require.NoError(t, send(Config{}, save("{\"name\":\"Zoë 🌊\"}\r\n\"\ufeff\"\r\n")))
				require.Equal(t, []string{`{"name":"Zoë 🌊"}`, "\"\ufeff\""}, c.accepted)
			})
		})
	}
}

func TestAMemberOfALiveGzipStreamDoesNotWaitForTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to := io.Pipe()
		defer to.Close()

		var read atomic.Int64
		go func() {
			for range (Input{Name: "-", From: from}).Requests() {
				read.Add(1)
			}
		}()

		for members := range int64(3) {
			_, err := io.WriteString(to, gzipped("{\"a\":1}\n"))
			require.NoError(t, err)
			synctest.Wait()
			require.Equal(t, members+1, read.Load())
		}
	})
}

func TestAnOffsetOfTheLastReleaseResumesHoweverTheFileIsSaved(t *testing.T) {
	const sent = "\"é\"\r\n\n2\n"
	for name, save := range waysToSave {
		t.Run(name, func(t *testing.T) {
			asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
				c.offset = &apitype.SourceOffset{Position: uint64(len(sent)), Record: 3}
				c.head = apitype.SourceOffset{Position: uint64(len(sent))<<32 | uint64(crc32.ChecksumIEEE([]byte(sent)))}

				require.NoError(t, send(Config{Source: "s"}, save(sent+"3\n")))
				require.NoError(t, send(Config{Source: "s"}, save(sent+"3\n4\n")))
				require.Equal(t, []string{"3", "4"}, c.accepted)
			})
		})
	}
}

func TestValuesAreEventsInAnyLayout(t *testing.T) {
	e := cloudEvents(3)
	pretty := "{\n  \"a\": [\n    {}\n  ]\n}"
	for text, want := range map[string][]string{
		"[" + strings.Join(e, ",") + "]":                  e,
		"\n[\r\n " + strings.Join(e, " ,\r\n ") + "\n]\n": e,
		"[" + e[0] + "]\n1\n[" + e[1] + "] " + e[2]:       {e[0], "1", e[1], e[2]},
		pretty + "\n" + pretty + "\n":                     {pretty, pretty},
		`{"a":1}{"b":2} [3]`:                              {`{"a":1}`, `{"b":2}`, `[3]`},
		"[]\n[{\"id\":1}]\n":                              {"[]", `[{"id":1}]`},
	} {
		for _, name := range []string{"a.json", "a.jsonl", "a.log", "-"} {
			c := &cluster{}
			f := New(Config{}, c)
			if name == "-" {
				require.NoError(t, f.Stream(ctx, name, iotest.OneByteReader(strings.NewReader(text))), text)
			} else {
				require.NoError(t, f.File(ctx, file(t, name, text)), text)
			}

			require.Equal(t, want, mapTrimmed(c.accepted), "%s: %s", name, text)
			require.EqualValues(t, len(want), f.Summary().Sent)
		}
	}
}

func mapTrimmed(all []string) (trimmed []string) {
	for _, s := range all {
		trimmed = append(trimmed, strings.TrimSpace(s))
	}
	return trimmed
}

func TestAGrowingInputResumesAtAnyByteOfAnyLayout(t *testing.T) {
	e := cloudEvents(4)
	text := "[\n  " + e[0] + ",\n  " + e[1] + "\n]\n[" + e[2] + "," + e[3] + "]\n{\n \"a\": 1\n}\n{} [2]\n"

	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		for n := range len(text) + 1 {
			c.seen = nil // Only the offset may keep an event from being sent twice.
			require.NoError(t, send(Config{Source: "s", MaxEvents: 1}, text[:n]), text[:n])
		}
		require.Equal(t, append(e, "{\n \"a\": 1\n}", "{}", "[2]"), mapTrimmed(c.accepted))
	})
}

// repeating yields a text forever.
type repeating struct {
	text string
	read int
}

func (r *repeating) Read(p []byte) (int, error) {
	n := copy(p, r.text[r.read%len(r.text):])
	r.read += n
	return n, nil
}

func TestAnArrayOfCloudEventsIsReadAnEventAtATime(t *testing.T) {
	element := cloudEvents(1)[0] + ","
	endless := &repeating{text: element}
	r := newReader(Input{Name: "a.json", From: io.MultiReader(strings.NewReader("["), endless), IsFile: true})

	for range 10_000 {
		_, err := r.next()
		require.NoError(t, err)
		require.LessOrEqual(t, cap(r.buf), chunkBytes)
	}
}

func TestAnEndlessValueIsRefused(t *testing.T) {
	endless := io.MultiReader(strings.NewReader("[\n"), &repeating{text: strings.Repeat("1,\n", 1000)})
	err := New(Config{}, &cluster{}).Stream(ctx, "-", endless)
	require.ErrorIs(t, err, errTooLong)
	require.ErrorContains(t, err, "jq")
}

func TestOnlyAnInputThatIsOnePlainArrayIsPointedOut(t *testing.T) {
	for text, want := range map[string]int{"[1,2]": 1, "[\n 1\n]\n": 1, "[1]\n[2]\n": 0, "{}": 0, "[" + cloudEvents(1)[0] + "]": 0} {
		asFileAndPipe(t, func(t *testing.T, _ *cluster, send func(Config, string) error) {
			var notes int
			require.NoError(t, send(Config{OneArray: func(string) { notes++ }}, text))
			require.Equal(t, want, notes, text)
		})
	}
}

func TestAnErrorNamesItsCauseAndLine(t *testing.T) {
	for _, test := range []struct{ name, text, want string }{
		{"a.csv", "id\n1\n", "a.csv:1: the file is CSV"},
		{"a.TSV.gz", gzipped("\"id\"\n1\n"), "the file is CSV"},
		{"a.txt", "\"id\";\"text\"\n1;a\n", "if the input is CSV"},
		{"a.xlsx", "PK\x03\x04\n1\n", "a spreadsheet"},
		{"a.jsonl.gz", gzipped("1\n2\n")[:20], "unpack gzip"},
		{"a.jsonl", "1\n\"caf\xe9\"\n", "a.jsonl:2: invalid JSON at column 5: byte 0xE9 is not valid UTF-8"},
		{"a.jsonl", "{}\n{\"a\":\n{}\n{}\n", "a.jsonl:2: invalid JSON at column 6"},
		{"a.json", "\n{\n  \"a\": 1,\n}\n", "a.json:4: invalid JSON at column 1"},
		{"a.json", "{\"a\":\n}\n", "a.json:2: invalid JSON at column 1"},
		{"a.jsonl", utf16(unicode.LittleEndian)("{}\n")[2:], "UTF-16"},
		{"a.jsonl", "{}\n" + utf16(unicode.BigEndian)("{}\n")[2:], "UTF-16"},
		{"a.log", "2027 started\n", "a.log:1: invalid JSON at column 6"},
	} {
		c := &cluster{}
		assert.ErrorContains(t, New(Config{}, c).File(ctx, file(t, test.name, test.text)), test.want)
		require.Empty(t, c.accepted, test.text)
	}
}

func FuzzTheReaderDoesNotDependOnHowReadsAreCut(f *testing.F) {
	f.Add("[" + strings.Join(cloudEvents(2), ",\n") + "]\n{\"a\":\n1}{}\n")
	f.Add("[" + cloudEvents(1)[0] + ",{\"a\n\"x\\")
	f.Add("[" + cloudEvents(1)[0] + "\n")

	f.Fuzz(func(t *testing.T, text string) {
		untilError := func(from io.Reader) (all []string) {
			for request, err := range (Input{Name: "a.json", From: from, IsFile: true}).Requests() {
				all = append(all, fmt.Sprint(request, err != nil))
			}
			return all
		}
		require.Equal(t, untilError(strings.NewReader(text)), untilError(iotest.OneByteReader(strings.NewReader(text))))

		// Skipping must always come to an end.
		r := newReader(Input{From: strings.NewReader(text)})
		for range 2*len(text) + 1 {
			if _, err := r.next(); err != nil {
				return
			}
		}
		t.Fatal("the reader makes no progress")
	})
}
