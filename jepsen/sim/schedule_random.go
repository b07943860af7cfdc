//go:build !fixedschedule

package main

import "testing"

// With Go's own runtime, a seed fixes only the plan. See schedule_fixed.go.
const scheduleIsFixed = false

func fixSchedule(*testing.T, plan) {}

func schedulePosition() uint64 { return 0 }
