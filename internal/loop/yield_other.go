//go:build !linux

package loop

func yieldProcessor() {}
