// Command penstock contains the server, the development cluster and the client commands. The server's logic is
// in node, and requests go through package client. What only the command line does is here, such as planning an apply,
// asking for confirmation and formatting output.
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
