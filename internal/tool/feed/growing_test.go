package feed

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
)

// asFileAndPipe runs a test twice. Each call of send is a new run of the command.
func asFileAndPipe(t *testing.T, test func(t *testing.T, c *cluster, send func(Config, string) error)) {
	t.Run("file", func(t *testing.T) {
		c := &cluster{}
		test(t, c, func(cfg Config, text string) error { return New(cfg, c).File(ctx, file(t, "a.ndjson", text)) })
	})
	t.Run("pipe", func(t *testing.T) {
		c := &cluster{}
		test(t, c, func(cfg Config, text string) error { return New(cfg, c).Stream(ctx, "-", bytes.NewBufferString(text)) })
	})
}

func TestAnUnfinishedLineWaitsForTheNextRun(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		const text = "100\n\n200\r\n12345\n678"
		for n := range len(text) + 1 {
			require.NoError(t, send(Config{Source: "s"}, text[:n]))
		}
		require.Equal(t, []string{"100", "200", "12345"}, c.accepted)
		require.NoError(t, send(Config{Source: "s", Close: true}, text))
		require.Equal(t, []string{"100", "200", "12345", "678"}, c.accepted)
	})
}

func TestACutLineDoesNotShareARequest(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		require.ErrorContains(t, send(Config{}, "1\n"+`{"text":"ha`), ":2: invalid JSON")
		require.Equal(t, []string{"1"}, c.accepted)
	})
}

func TestARotatedFileIsRejected(t *testing.T) {
	for _, lines := range []int{50, 5000} {
		asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
			const header = "0\n"
			cfg := Config{Source: "s"}
			require.NoError(t, send(cfg, header))
			require.NoError(t, send(cfg, header+strings.Repeat("11\n", lines)))
			require.ErrorContains(t, send(cfg, header+strings.Repeat("22\n", lines)), "--partition")
			require.ErrorContains(t, send(cfg, header+strings.Repeat("22\n", lines+20)), "--partition")
			require.NoError(t, send(cfg, header+strings.Repeat("11\n", lines+20)))
			require.Len(t, c.accepted, 1+lines+20)
		})
	}
}

// The first run has no space for its fingerprint, and the second has nothing to send.
func TestALaterRunStoresAMissingFingerprint(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		cfg := Config{Source: "s"}
		require.NoError(t, send(cfg, "11\n12\n"))
		c.head = apitype.SourceOffset{}

		require.NoError(t, send(cfg, "11\n12\n"))

		require.ErrorIs(t, send(cfg, "21\n22\n23\n"), errOtherInput)
		require.Equal(t, []string{"11", "12"}, c.accepted)
	})
}

func TestAChangeIsNoticedAlthoughTheLastRunEndedInTheMiddleOfARequest(t *testing.T) {
	lines := []string{"11", "12", "13"}
	text := strings.Join(lines, "\n") + "\n"

	for last := 1; last <= len(lines); last++ {
		asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
			cfg := Config{Source: "s", MaxEvents: 1}
			c.after = func(request int) error {
				if request == last {
					return errors.New("killed")
				}
				return nil
			}
			require.ErrorContains(t, send(cfg, text), "killed")

			require.ErrorIs(t, send(cfg, strings.Replace(text, lines[last-1], "99", 1)), errOtherInput)
			require.NoError(t, send(cfg, text))
			require.Equal(t, lines, c.accepted)
		})
	}
}

func TestACorrectedLineIsCheckedInPlaceOfTheRejectedOne(t *testing.T) {
	// Of two lines with the same length, either may have the larger checksum.
	for rejected, corrected := range map[string]string{"11": "22", "22": "11", "3333": "11", "4": "11"} {
		asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
			cfg := Config{Source: "s"}
			c.before = func(int) error { return problem(400) }
			require.Error(t, send(cfg, rejected+"\n"))
			c.before = nil
			require.NoError(t, send(cfg, corrected+"\n"))

			require.ErrorIs(t, send(cfg, "99\n5\n"), errOtherInput)
			require.NoError(t, send(cfg, corrected+"\n5\n"))
			require.Equal(t, []string{corrected, "5"}, c.accepted)
		})
	}
}

func TestAChangeIsNoticedAlthoughALongerRequestWasRejectedBeforeTheInterruptedOne(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		cfg := Config{Source: "s"}
		c.before = func(int) error { return problem(400) }
		require.Error(t, send(cfg, "111111\n"))
		c.before, c.after = nil, func(int) error { return errors.New("killed") }
		require.ErrorContains(t, send(cfg, "11\n"), "killed")
		c.after = nil

		require.ErrorIs(t, send(cfg, "21\n22\n"), errOtherInput)
		require.NoError(t, send(cfg, "11\n12\n"))
		require.Equal(t, []string{"11", "12"}, c.accepted)
	})
}

func TestARunChecksWhatTheFirstReleaseHasSentDuringARollback(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		cfg, sent := Config{Source: "s"}, "11\n12\n"
		require.NoError(t, send(cfg, "11\n"))
		c.offset = &apitype.SourceOffset{Position: uint64(len(sent)), Record: 2}
		c.oldHead = apitype.SourceOffset{Position: uint64(len(sent))<<32 | uint64(crc32.ChecksumIEEE([]byte(sent)))}

		require.ErrorIs(t, send(cfg, "21\n22\n23\n"), errOtherInput)
		require.NoError(t, send(cfg, sent+"13\n"))
		require.Equal(t, []string{"11", "13"}, c.accepted)
	})
}

// A restore can fall between a run's check of the offset and its next fingerprint, whose record is then beyond the offset.
func TestAChangeIsNoticedAlthoughARestoreHasLeftARecordBeyondTheOffset(t *testing.T) {
	c := &cluster{}
	send := func(text string) error {
		return New(Config{Source: "s", MaxEvents: 1}, c).File(ctx, file(t, "a.ndjson", text))
	}
	require.NoError(t, send("11\n12\n13\n14\n"))
	c.offset = &apitype.SourceOffset{Position: 3, Record: 1}

	require.NoError(t, send("11\n12\n"))
	require.ErrorIs(t, send("91\n92\n93\n"), errOtherInput)
}

// With lines of a fixed width, the requests end at sizes that agree in their lower bits.
func TestAnUnchangedFileResumesAlthoughARestoreHasLeftARecordBeyondTheOffset(t *testing.T) {
	const width, lines, kept = 2048, 2048, 512
	var text strings.Builder
	for i := range lines {
		fmt.Fprintf(&text, "\"%0*d\"\n", width-len(`""`+"\n"), i)
	}

	c := &cluster{}
	send := func() error { return New(Config{Source: "s"}, c).File(ctx, file(t, "a.ndjson", text.String())) }
	require.NoError(t, send())

	c.offset = &apitype.SourceOffset{Position: width * kept, Record: kept}
	c.accepted, c.seen = c.accepted[:kept], nil
	require.NoError(t, send())
	require.Equal(t, lines, len(c.accepted))
}

func TestAChangeAnywhereBeforeTheOffsetIsNoticed(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		cfg, start := Config{Source: "s"}, strings.Repeat("1000\n", 100_000)
		require.NoError(t, send(cfg, start+"2000\n4000\n"))

		require.ErrorIs(t, send(cfg, start+"2000\n3000\n4000\n"), errOtherInput, "a new row")
		require.ErrorIs(t, send(cfg, start+"2000\n4001\n"), errOtherInput, "a changed row")

		require.NoError(t, send(cfg, start+"2000\n4000\n5000\n"))
		require.Equal(t, []string{"2000", "4000", "5000"}, c.accepted[100_000:])
	})
}

func TestARunResumesFromTheOffsetsOfTheFirstRelease(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		cfg, sent := Config{Source: "s"}, strings.Repeat("1000\n", 1000)
		c.offset = &apitype.SourceOffset{Position: uint64(len(sent)), Record: 1000}
		c.oldHead = apitype.SourceOffset{Position: 4096<<32 | uint64(crc32.ChecksumIEEE([]byte(sent[:4096])))}

		require.ErrorIs(t, send(cfg, "2"+sent[1:]), errOtherInput)
		require.NoError(t, send(cfg, sent+"2000\n"))
		require.Equal(t, []string{"2000"}, c.accepted)

		require.ErrorIs(t, send(cfg, sent+"3000\n"), errOtherInput, "from then on, everything is checked")
	})
}

func TestAnInputIsRejectedUnlessALineEndsAtTheOffset(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		cfg := Config{Source: "s"}
		c.offset = &apitype.SourceOffset{Position: 2, Record: 1}

		require.ErrorContains(t, send(cfg, "1234567\n"), "no line ends there")
		require.Empty(t, c.accepted)

		require.NoError(t, send(cfg, "1\n2\n"), "the rejected input has left no fingerprint")
		require.Equal(t, []string{"2"}, c.accepted)
	})
}

func TestAClosedInputResumesAfterALastLineWithoutNewline(t *testing.T) {
	for name, newline := range map[string]string{"LF": "\n", "CRLF": "\r\n"} {
		t.Run(name, func(t *testing.T) {
			asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
				first := "1" + newline + "2"
				for _, text := range []string{first, first, first + newline + "3" + newline} {
					require.NoError(t, send(Config{Source: "s", Close: true}, text))
				}
				require.Equal(t, []string{"1", "2", "3"}, c.accepted)
			})
		})
	}
}

// A script may read a file's header itself, and leave the rest of its standard input to the command.
func TestOffsetsCountFromWhereAnOpenFileStands(t *testing.T) {
	c := &cluster{}
	for _, text := range []string{"id\n11\n22\n", "id\n11\n22\n33\n", "id\n11\n22\n33\n"} {
		stdin := strings.NewReader(text)
		_, err := stdin.Seek(int64(len("id\n")), io.SeekStart)
		require.NoError(t, err)

		require.NoError(t, New(Config{Source: "s"}, c).Stream(ctx, "-", stdin))
	}
	require.Equal(t, []string{"11", "22", "33"}, c.accepted)
}

func TestARejectedInputCanBeCorrected(t *testing.T) {
	asFileAndPipe(t, func(t *testing.T, c *cluster, send func(Config, string) error) {
		c.before = func(int) error { return &client.Problem{Problem: apitype.Problem{Status: 400}} }
		require.Error(t, send(Config{Source: "s"}, "{{{{{{\n"))
		c.before = nil
		require.NoError(t, send(Config{Source: "s"}, "1\n"))
		require.NoError(t, send(Config{Source: "s"}, "1\n2\n"))
	})
}
