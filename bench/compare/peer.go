package main

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"penstock/internal/tool/load"
)

// systems returns the systems selected by -only.
func systems(o options) []system {
	all := []system{
		&penstock{binary: o.binary}, &natsSystem{always: true}, &natsSystem{}, &raftSystem{store: "raft-wal"}, &raftSystem{store: "raft-boltdb"},
	}
	var out []system
	for _, s := range all {
		if strings.Contains(s.name(), o.only) {
			out = append(out, s)
		}
	}
	return out
}

// peer runs this program as one server of a system, as a worker that sends webhooks, or as their receiver.
func peer(args []string) error {
	if len(args) == 2 && args[0] == "receiver" {
		return receive(args[1])
	}
	if len(args) == 6 && args[0] == "worker" {
		return runWorker(args[1], endpoint{url: args[2], caFile: args[3]}, args[4], args[5])
	}
	if len(args) == 4 && args[0] == "nats-worker" {
		return runNATSWorker(args[1], endpoint{url: args[2], caFile: args[3]})
	}

	if len(args) != 10 {
		return fmt.Errorf("%d arguments", len(args))
	}
	i, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	switch args[0] {
	case "nats":
		return runNATS(i, args[2], args[3] == "true", args[4:])
	case "raft":
		return runRaft(i, args[2], args[3], args[4:])
	}
	return errors.New("no such peer")
}

// slowResponse is how long the path /slow takes.
const slowResponse = time.Second

// receive takes webhooks.
func receive(addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}

	server := load.Receiver{Took: func(path string, _ int64) {
		if path == "/slow" {
			time.Sleep(slowResponse)
		}
	}}
	return server.Serve(l)
}
