package client

import (
	"flag"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"runtime/pprof"
	"strings"
	"testing"
	"time"
)

// The checks in this file replace test libraries, because the module must require nothing.

// TestMain fails if a goroutine outlives the tests.
func TestMain(m *testing.M) {
	before := runtime.NumGoroutine()
	code := m.Run()

	// Go's fuzzer listens for signals, which starts a goroutine that never ends.
	if flag.Lookup("test.fuzz").Value.String() != "" {
		os.Exit(code)
	}

	for deadline := time.Now().Add(time.Minute); code == 0 && runtime.NumGoroutine() > before; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			fmt.Fprintln(os.Stderr, "goroutines outlive the tests:")
			_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 1)
			code = 1
		}
	}
	os.Exit(code)
}

func holds(t *testing.T, condition bool, notes ...any) {
	t.Helper()
	if !condition {
		t.Fatal("the condition does not hold:", notes)
	}
}

func equal[T any](t *testing.T, want, got T, notes ...any) {
	t.Helper()
	if !reflect.DeepEqual(want, got) {
		t.Fatalf("got %+v, want %+v %v", got, want, notes)
	}
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func errorContains(t *testing.T, err error, want string, notes ...any) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("got the error %v, want one with %q %v", err, want, notes)
	}
}
