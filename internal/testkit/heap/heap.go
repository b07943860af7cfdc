// Package heap measures memory for tests of bounds. Tests that use it must not run in parallel.
package heap

import "runtime"

// Kept returns by how many bytes the live heap has grown after f, while f's result is still in use.
func Kept(f func() any) int64 {
	before := live()
	result := f()
	defer runtime.KeepAlive(result)
	return live() - before
}

func live() int64 {
	runtime.GC()
	runtime.GC() // the first one only retires the content of sync.Pool
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}
