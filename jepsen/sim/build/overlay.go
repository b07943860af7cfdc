package main

import (
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// goRelease is the release whose runtime the hooks were written for. Before you raise it, check that a few seeds still
// repeat with -runs, because a new runtime can have new sources of randomness.
const goRelease = "go1.27"

// These files become part of the package runtime. They have the functions that the hooks call.
var (
	//go:embed schedule.go.txt
	scheduleFile string
	//go:embed maphash.go.txt
	mapHashFile string
)

// mapsDir is the package that implements maps, relative to the runtime.
const mapsDir = "../internal/runtime/maps/"

// In mapsDir, every call of a key's own hash function becomes a call of hashKey, which maphash.go.txt defines.
const (
	hasherCall  = "typ.Hasher("
	hashKeyCall = "hashKey(typ, "
	hashKeyFile = `package maps

import (
	"internal/abi"
	"unsafe"
)

//go:linkname hashKey
func hashKey(typ *abi.MapType, key unsafe.Pointer, seed uintptr) uintptr

// fixedHashKeys counts the words that have replaced the process's random hash key.
var fixedHashKeys uint64

func fixedHashKey() uint64 {
	fixedHashKeys++
	return fixedHashKeys * 0x9e3779b97f4a7c15
}
`
)

// The fast paths for keys of one word, which include pointers, hash the key themselves. They call hashKey too.
var wordHashCall = regexp.MustCompile(`memHash(32|64)(AES|Fallback)\(.*, m\.seed\)`)

const wordHashKeyCall = hashKeyCall + "abi.NoEscape(unsafe.Pointer(&key)), m.seed)"

// hook inserts code into a file of the runtime, after a text that must occur exactly once. The code stays on the same line,
// so that the line numbers in a stack trace still match the toolchain's source.
type hook struct{ file, after, code string }

var hooks = []hook{
	// Maps hash their keys in the same way in every process.
	{mapsDir + "runtime_alg.go", "\thashkey[i] = uintptr(bootstrapRand())", "; hashkey[i] = uintptr(fixedHashKey())"},
	{mapsDir + "runtime_alg.go", "\tkey[i] = bootstrapRand()", "; key[i] = fixedHashKey()"},

	// Addresses decide in which of a map's tables a key is, so a map keeps to one table for up to 7,168 keys instead of 896.
	{mapsDir + "table.go", "const maxTableCapacity = 1024", " * 8"},

	// The seed decides math/rand, the order of maps, the choice of a select, and the order of timers that are due together.
	// Packages are initialized before the seed is known, so the numbers that they draw, as for their maps, are constant.
	{"rand.go", "func rand() uint64 {", " if inFixedBubble() { return fixedSchedule.values.next() };" +
		" if initializingPackages() { return fixedSchedule.initial.next() }"},
	{"proc.go", "\tclose(mainInitDoneChan)", "; fixedSchedule.initialized = true"},
	{"select.go", "j := cheaprandn(uint32(norder + 1))", "; if inFixedBubble() { j = uint32(fixedSchedule.order.next() % uint64(norder+1)) }"},
	{"time.go", "t.rand = cheaprand()", "; if inFixedBubble() { t.rand = uint32(fixedSchedule.order.next()) }"},

	// A mutex never enters starvation mode, which depends on real time.
	{"sema.go", "func internal_sync_nanotime() int64 {", " if fixedSchedule.on { return 1 }"},

	// A goroutine is only preempted when it has run for seconds.
	{"proc.go", "func retake(now int64) uint32 {", " if skipRetake(now) { return 0 }"},

	// Goroutines outside the bubble wake in real time, so they must not reorder the others. They neither decide when the
	// global run queue gets its turn, nor displace the goroutine that runs next.
	{"proc.go", "pp.schedtick%61 == 0", " && !fixedSchedule.on"},
	{"proc.go", "func runqput(pp *p, gp *g, next bool) {", " if fixedSchedule.on && gp.bubble == nil { next = false }"},
}

// checkSupported returns an error unless the toolchain has the right version, and lies where Go allows an overlay.
func (tools toolchain) checkSupported() error {
	if !strings.HasPrefix(tools.GOVERSION, goRelease+".") {
		return fmt.Errorf("the changes to the runtime are for %s, but this is %s", goRelease, tools.GOVERSION)
	}
	if rel, err := filepath.Rel(tools.GOMODCACHE, tools.GOROOT); err == nil && filepath.IsLocal(rel) {
		return errors.New("the toolchain is in the module cache, where Go allows no overlay; install it from https://go.dev/dl")
	}
	return nil
}

// patchRuntime returns the new contents of the runtime's files, by path. Its error says why this toolchain cannot be used.
func patchRuntime(tools toolchain) (map[string]string, error) {
	if err := tools.checkSupported(); err != nil {
		return nil, err
	}

	dir := filepath.Join(tools.GOROOT, "src", "runtime")
	files, err := redirectHashing(filepath.Join(dir, mapsDir))
	if err != nil {
		return nil, err
	}
	files[filepath.Join(dir, "fixedschedule.go")] = scheduleFile
	files[filepath.Join(dir, "fixedmaphash.go")] = mapHashFile

	for _, h := range hooks {
		path := filepath.Join(dir, h.file)
		if files[path] == "" {
			source, err := os.ReadFile(path)
			if err != nil {
				return nil, fmt.Errorf("read the runtime: %w", err)
			}
			files[path] = string(source)
		}

		if n := strings.Count(files[path], h.after); n != 1 {
			return nil, fmt.Errorf("runtime/%s of %s contains %q %d times instead of once", h.file, tools.GOVERSION, h.after, n)
		}
		files[path] = strings.Replace(files[path], h.after, h.after+h.code, 1)
	}
	return files, nil
}

// redirectHashing returns the new contents of the files in dir that hash the key of a map, by path.
func redirectHashing(dir string) (map[string]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("read the runtime: %w", err)
	}

	files := map[string]string{filepath.Join(dir, "hashkey.go"): hashKeyFile}
	for _, entry := range entries {
		if filepath.Ext(entry.Name()) != ".go" || strings.HasSuffix(entry.Name(), "_test.go") {
			continue
		}

		path := filepath.Join(dir, entry.Name())
		source, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read the runtime: %w", err)
		}

		changed := strings.ReplaceAll(string(source), hasherCall, hashKeyCall)
		changed = wordHashCall.ReplaceAllLiteralString(changed, wordHashKeyCall)

		// A map would lose keys if one of its operations went on using the other hash.
		for line := range strings.Lines(changed) {
			if bypassesHashKey(line) {
				return nil, fmt.Errorf("%s hashes a key in another way than the known ones: %s", path, strings.TrimSpace(line))
			}
		}
		if changed != string(source) {
			files[path] = changed
		}
	}
	return files, nil
}

// bypassesHashKey reports whether a line passes a map's seed to another function than hashKey. That is harmless for a
// string, whose hash hashKey leaves as it is.
func bypassesHashKey(line string) bool {
	return strings.Contains(line, ", m.seed") && !strings.Contains(line, hashKeyCall) && !strings.Contains(line, "StringData(key)")
}
