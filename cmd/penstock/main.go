// Command penstock contains the server, the development cluster and the client commands. The commands are
// thin: their logic is in node and package client.
//
// Data goes to standard output and messages go to standard error. docs/reference/commands.md lists the exit codes.
package main

import (
	"context"
	"os"
)

func main() {
	a := &app{stdin: os.Stdin, stdout: os.Stdout, stderr: os.Stderr, environ: os.Environ(), isRoot: os.Geteuid() == 0}
	os.Exit(a.run(context.Background(), os.Args[1:]))
}
