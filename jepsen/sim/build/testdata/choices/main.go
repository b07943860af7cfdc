//go:build fixedschedule

// Command choices prints one line for each kind of choice that Go's own runtime makes differently in every process. Each
// argument shifts the addresses of its allocations.
package main

import (
	"context"
	"fmt"
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
)

// A map of up to eight keys does not hash them.
const keys = 100

var (
	earlyMap  = mapOf(keys, func(i int) int { return i })
	earlySeed = maphash.MakeSeed()

	ballast []*int
)

func main() {
	for range 7 * len(os.Args) {
		ballast = append(ballast, new(int))
	}

	bubble := func(t *testing.T) { synctest.Test(t, printChoices) }
	testing.Main(func(_, _ string) (bool, error) { return true, nil }, []testing.InternalTest{{Name: "choices", F: bubble}}, nil, nil)
}

func printChoices(t *testing.T) {
	runtime.FixSchedule(1)

	type named struct {
		name    string
		pointer [1]*int
	}
	newPointer := func(int) *int { return new(int) }
	newNamed := func(i int) named { return named{fmt.Sprint(i % 3), [1]*int{new(int)}} }

	fmt.Println("random number:", rand.Uint64())
	fmt.Println("seed of a package:", maphash.String(earlySeed, ""))
	fmt.Println("map of a package:", orderOf(earlyMap))
	fmt.Println("pointers:", orderOf(mapOf(keys, newPointer)))
	fmt.Println("many pointers:", orderOf(mapOf(5000, newPointer))[:keys])
	fmt.Println("channels:", orderOf(mapOf(keys, func(int) chan int { return make(chan int) })))
	fmt.Println("structs:", orderOf(mapOf(keys, newNamed)))
	fmt.Println("interfaces:", orderOf(mapOf(keys, func(i int) any { return newNamed(i) })))
	fmt.Println("children of a context:", orderOfCancellation())

	// A map that needs several tables has no fixed order, but it must still work.
	huge := mapOf(20_000, newPointer)
	for key := range huge {
		delete(huge, key)
	}
	if len(huge) > 0 {
		t.Errorf("a large map did not find %d of its keys", len(huge))
	}
}

// mapOf returns a map whose values say in which order their keys were added.
func mapOf[K comparable](size int, newKey func(int) K) map[K]int {
	m := map[K]int{}
	for i := range size {
		m[newKey(i)] = i
	}
	return m
}

func orderOf[K comparable](m map[K]int) []int { return slices.Collect(maps.Values(m)) }

func orderOfCancellation() (order []int) {
	parent, cancel := context.WithCancel(context.Background())

	var mu sync.Mutex
	for i := range keys {
		context.AfterFunc(parent, func() {
			mu.Lock()
			defer mu.Unlock()
			order = append(order, i)
		})
	}

	cancel()
	synctest.Wait()
	return order
}
