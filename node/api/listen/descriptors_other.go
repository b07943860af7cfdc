//go:build !unix

package listen

func raiseDescriptors() int { return 0 }
