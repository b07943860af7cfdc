// Command mutate measures the package tests. It makes small changes to the product, called mutants, and lists those
// that no test notices. docs/internals/tests.md says how to use it. The bugs of jepsen/mutant are planted by hand instead.
//
// Each package is compiled once, through an overlay that has all its sampled mutants behind a switch. Each test then
// runs once without a mutant, and notes the mutants that it reaches. A mutant faces only those tests: first the ones
// that have caught the most in the least time.
package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"
)

var defaultPackages = []string{
	"wal", "wal/bucket", "fsm", "emit", "node/dispatch/job", "node/ingest/source", "node/ingest/inbound", "node/access",
}

// alsoTestedBy names the further packages whose tests count for a package.
var alsoTestedBy = map[string][]string{
	"emit": {"node/dispatch/job", "node/dispatch/deadletter"}, // they replay through it, with the real state machine
}

type options struct {
	root     string // of the module
	packages []string
	seed     uint64
	n        int // 0 takes all
	only     *regexp.Regexp
	slowest  time.Duration // of the tests that count
}

func main() {
	o := options{root: ".", only: regexp.MustCompile("")}
	flag.Uint64Var(&o.seed, "seed", rand.Uint64N(1e6), "the same seed draws the same sample")
	flag.IntVar(&o.n, "n", 200, "the size of the sample, over all packages; 0 takes every mutant")
	flag.DurationVar(&o.slowest, "slowest", 5*time.Minute, "leave out the tests that take longer; the rate is then a lower bound")
	flag.Func("only", "take only the mutants whose line in the report matches this `regexp`", func(s string) (err error) {
		o.only, err = regexp.Compile(s)
		return err
	})
	flag.Parse()

	o.packages = flag.Args()
	if len(o.packages) == 0 {
		o.packages = defaultPackages
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := measure(ctx, o, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "mutate:", err)
		os.Exit(1)
	}
}

// measure prints each survivor when it is known, and the totals at the end. A survivor is not an error.
func measure(ctx context.Context, o options, out io.Writer) error {
	var all []*mutant
	for _, dir := range o.packages {
		found, err := find(ctx, o.root, dir)
		if err != nil {
			return fmt.Errorf("read %s: %w", dir, err)
		}
		all = append(all, found...)
	}

	all = slices.DeleteFunc(all, func(m *mutant) bool { return !o.only.MatchString(m.String()) })
	drawn := sample(all, o.seed, o.n)
	fmt.Fprintf(out, "seed %d: %d of %d mutants\n", o.seed, len(drawn), len(all))

	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "package\tmutants\tcaught\tsurvived\tnot reached\trate\tseconds each")
	var sum totals
	for _, dir := range o.packages {
		own := slices.DeleteFunc(slices.Clone(drawn), func(m *mutant) bool { return m.file.dir != dir })
		if len(own) == 0 {
			continue
		}

		t, err := judge(ctx, o, own, out)
		if err != nil {
			return fmt.Errorf("test %s: %w", dir, err)
		}
		t.print(table, dir)
		sum = totals{sum.caught + t.caught, sum.survived + t.survived, sum.unreached + t.unreached, sum.took + t.took}
	}

	sum.print(table, "all")
	fmt.Fprintln(out)
	return table.Flush()
}

// sample picks n mutants pseudo-randomly, in their original order, or all of them if n is not positive. A mutant's rank
// depends only on the seed and its own text, so an edit elsewhere leaves most of a sample as it was.
func sample(all []*mutant, seed uint64, n int) []*mutant {
	if n <= 0 || n >= len(all) {
		return all
	}

	rank, twins := map[*mutant]uint64{}, map[string]int{}
	for _, m := range all {
		text := fmt.Sprint(m.file.path, m.before, m.after)
		twins[text]++
		sum := sha256.Sum256(fmt.Append(nil, seed, text, twins[text]))
		rank[m] = binary.BigEndian.Uint64(sum[:])
	}

	last := slices.SortedFunc(slices.Values(all), func(a, b *mutant) int { return cmp.Compare(rank[a], rank[b]) })[n-1]
	return slices.DeleteFunc(slices.Clone(all), func(m *mutant) bool { return rank[m] > rank[last] })
}

type totals struct {
	caught, survived, unreached int
	took                        time.Duration // with the build
}

func (t totals) print(w io.Writer, name string) {
	n := t.caught + t.survived + t.unreached
	fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%.1f %%\t%.2f\n", name, n, t.caught, t.survived, t.unreached,
		100*float64(t.caught)/float64(max(n, 1)), t.took.Seconds()/float64(max(n, 1)))
}
