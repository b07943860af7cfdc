package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

const product = `package p

import (
	"errors"
	"fmt"
	"log/slog"
)

func Fits(used, more, limit int) bool { return more > 0 && used+more <= limit }

func Take(used *int, more int) error {
	if more > 100 {
		slog.Info("large", "excess", more-100)
	}
	if !Fits(*used, more, 10) {
		return fmt.Errorf("%d too many", *used+more-10)
	}
	*used += more
	return nil
}

func Untested() error { return errors.New("a" + fmt.Sprint(1)) }
`

const productTest = `package p

import "testing"

func TestTake(t *testing.T) {
	used := 1
	if Take(&used, 2) != nil || Take(&used, 7) != nil || Take(&used, 1) == nil || used != 10 {
		t.Fail()
	}
	Fits(0, 0, 0)
}

func TestBroken(t *testing.T) { t.Fail() }
`

func TestOnlyTheMutantsThatNoTestNoticesAreListed(t *testing.T) {
	systems.Only(t)
	root := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(root, "p"), 0o700))
	for name, text := range map[string]string{"go.mod": "module m\ngo 1.27\n", "p/p.go": product, "p/p_test.go": productTest} {
		require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o600))
	}
	var out strings.Builder
	require.NoError(t, measure(t.Context(), options{root: root, packages: []string{"p"}, only: regexp.MustCompile(""), slowest: time.Minute}, &out))

	list, table, _ := strings.Cut(out.String(), "\n\n")
	require.Contains(t, list, "TestBroken of "+filepath.Join(root, "p")+" fails without a mutant")
	require.Equal(t, []string{
		`p/p.go:9: more > 0 → more >= 0`,
		`p/p.go:22: errors.New("a" + fmt.Sprint(1)) → nil  [not reached]`,
	}, strings.Split(list, "\n")[2:])
	require.Regexp(t, `all +10 +8 +1 +1 +80.0 %`, table)
}

func TestASeedDrawsTheSameSampleAfterAnEditElsewhere(t *testing.T) {
	var all []*mutant
	for i := range 1000 {
		all = append(all, &mutant{file: &file{path: "a.go"}, before: fmt.Sprint(i / 2)})
	}
	drawn := sample(all[:900], 1, 50)
	require.Len(t, drawn, 50)
	require.Equal(t, drawn, sample(all[:900], 1, 50))
	require.NotEqual(t, drawn, sample(all[:900], 2, 50))
	require.Subset(t, sample(all, 1, 70), drawn)
}
