//go:build fixedschedule

package main

import (
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/cryptotest"
	"time"
)

// scheduleIsFixed is true because this file only compiles with the runtime that the command in ./build provides.
const scheduleIsFixed = true

// schedulePosition changes with every random choice of a run.
func schedulePosition() uint64 { return runtime.SchedulePosition() }

// fixSchedule makes the order of goroutines and all random numbers follow from the plan. It must be called in the bubble,
// before any other goroutine starts there.
func fixSchedule(t *testing.T, p plan) {
	// The garbage collector interrupts goroutines at arbitrary points, so it only starts by itself to avoid running out of
	// memory. It takes two collections to empty a sync.Pool.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(3 << 30)
	runtime.GC()
	runtime.GC()

	seed := rand.NewPCG(p.Seed, p.Schedule).Uint64()
	cryptotest.SetGlobalRandom(t, seed)
	runtime.FixSchedule(seed)

	// Collect at odd virtual times instead, when no other goroutine is due.
	go func() {
		for range time.Tick(p.stretched(10*time.Second) + 137*time.Nanosecond) {
			runtime.GC()
		}
	}()
}
