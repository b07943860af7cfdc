// Package limit lets each seed of the simulator shrink the product's internal thresholds, so that a short run crosses them.
// FoundationDB's simulator does the same with its knobs.
//
// The product keeps its constants. Only the simulator's build (../build/limits.go) turns those in Table into variables, and
// adds a probe that notes when one is crossed. The variables get their values from the environment when the process of a run
// starts. All nodes of a run share that process, so they agree on every value, also after a restart or a restore. The rules of
// the state machine need that, and for the same reason the files of such a run are of no use to any other build.
package limit

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
)

// Limit is a constant of the product that splits or evicts work.
type Limit struct {
	// Name is that of the constant, which File must declare on a line of its own. No two limits have the same name.
	Name, File string
	// Type is the integer type that the constant's uses need.
	Type string
	// Small lists the values that a seed may draw, in ascending order. The first is also the minimum for an edited plan.
	Small []int64
	// Beyond says what happens once the limit is crossed.
	Beyond string
	Probe  Probe
}

// Probe is the place in the product's source at which a run notices that it has crossed a limit.
type Probe struct {
	// File is empty if it is the file of the constant.
	File string
	// Before is the beginning of a statement, and occurs only once in the file.
	Before string
	// If is a Go expression that is evaluated before that statement. If it is empty, reaching the statement is enough.
	If string
}

// Values holds the shrunken limits of a run, by name. All others keep their real values.
type Values map[string]int64

// Draw keeps the real values in one seed of four. Otherwise it shrinks each limit with a chance of one in two, because a
// small limit can keep a run from reaching the next one.
func Draw(r *rand.Rand) Values {
	if r.IntN(4) == 0 {
		return nil
	}

	values := Values{}
	for _, l := range Table {
		if r.IntN(2) == 0 {
			values[l.Name] = l.Small[r.IntN(len(l.Small))]
		}
	}
	return values
}

// Validate returns an error if a name is not in Table, or a value is below its minimum.
func (v Values) Validate() error {
	for _, name := range slices.Sorted(maps.Keys(v)) {
		i := slices.IndexFunc(Table, func(l Limit) bool { return l.Name == name })
		if i < 0 {
			return fmt.Errorf("the limit %q is unknown; the totals of a run list the limits", name)
		}
		if minimum := Table[i].Small[0]; v[name] < minimum {
			return fmt.Errorf("the limit %s is %d: want at least %d", name, v[name], minimum)
		}
	}
	return nil
}

// String lists the values in the order of their names.
func (v Values) String() string {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(v)) {
		pairs = append(pairs, fmt.Sprint(name, " ", v[name]))
	}
	return strings.Join(pairs, ", ")
}

// variable is the environment variable that has the Values of a process, as a JSON object.
const variable = "SIM_LIMITS"

// Environment returns the "NAME=VALUE" that gives a new process these values.
func (v Values) Environment() string {
	encoded, _ := json.Marshal(v) // A map of numbers can always be encoded.
	return variable + "=" + string(encoded)
}

// inUse is written only while the packages are initialized.
var inUse bool

// InUse reports whether this binary was built with variable limits. Any other ignores the Values of its process.
func InUse() bool { return inUse }

// Of returns the value that a limit has in this process. The edited source calls it to initialize the limit's variable.
func Of(name string, real int64) int64 {
	inUse = true

	// The process of the search has no values, because it runs no node.
	encoded, isRun := os.LookupEnv(variable)
	if !isRun {
		return real
	}

	var values Values
	if err := json.Unmarshal([]byte(encoded), &values); err != nil {
		panic(fmt.Errorf("read %s: %w", variable, err))
	}
	if small, ok := values[name]; ok {
		return small
	}
	return real
}

var crossed sync.Map // by name

// Note records that the named limit was crossed, if isCrossed is true. The probes call it, from any goroutine.
func Note(name string, isCrossed bool) {
	if isCrossed {
		crossed.LoadOrStore(name, true)
	}
}

// Crossed reports whether this process has crossed the limit, with its real value or a smaller one.
func (l Limit) Crossed() bool {
	_, ok := crossed.Load(l.Name)
	return ok
}
