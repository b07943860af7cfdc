package jsonscan

import (
	"strings"
	"testing"
)

// plainRun examines eight bytes at a time, so the test tries each byte at each position.
func TestPlainRunStopsAtEachByteInEachPlace(t *testing.T) {
	for length := range 20 {
		for at := range length {
			for c := range 256 {
				for _, fill := range []byte{'a', ' ', '!', '~', '[', '#', 0x7f} {
					b := []byte(strings.Repeat(string(fill), length))
					b[at] = byte(c)
					want := length
					if c < 0x20 || c >= 0x80 || c == '"' || c == '\\' {
						want = at
					}
					if got := plainRun(b, 0); got != want {
						t.Fatalf("%q: stopped at %d, want %d", b, got, want)
					}
				}
			}
		}
	}
}

func BenchmarkCheck(b *testing.B) {
	for name, title := range map[string]string{
		"ASCII":    "a box of things",
		"Japanese": strings.Repeat("東京都の箱", 8),
		"escapes":  strings.Repeat(`\u6771\u4eac`, 10),
	} {
		b.Run(name, func(b *testing.B) {
			text := []byte("[" + strings.Repeat(`{"sku":"KOLA-17","title":"`+title+`","quantity":3},`, 16) + "0]")

			b.SetBytes(int64(len(text)))
			for b.Loop() {
				if bad := Check(text, DecoderDepth); bad != nil {
					b.Fatal(bad)
				}
			}
		})
	}
}
