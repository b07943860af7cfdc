package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

// postgres is one PostgreSQL server with default settings, so each commit has an fsync, and an outbox table.
type postgres struct {
	dir, url string
	server   *launch.Process
	pool     *pgxpool.Pool
}

func startPostgres(ctx context.Context, dir string) (*postgres, error) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb") // the pattern is valid
	if len(found) == 0 {
		return nil, errors.New("PostgreSQL is not installed: make postgresql-deps")
	}
	bin, home := filepath.Dir(found[len(found)-1]), filepath.Join(dir, "postgres")

	// The server may run as another user, who must be able to create the data directory.
	if err := errors.Join(os.Chmod(dir, 0o711), os.Mkdir(home, 0o700), os.Chmod(home, 0o733|os.ModeSticky)); err != nil {
		return nil, err
	}
	initdb := unprivileged(bin+"/initdb", "-D", home+"/data", "-U", "bench", "-A", "trust", "--no-locale")
	if out, err := exec.CommandContext(ctx, initdb[0], initdb[1:]...).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("initdb (the user postgres must be able to reach -dir): %w: %s", err, out)
	}

	address, err := launch.FreeAddrs(1)
	if err != nil {
		return nil, err
	}
	db := &postgres{dir: dir, url: "postgres://bench@" + address[0] + "/postgres?sslmode=disable&pool_max_conns=32"}
	if db.pool, err = pgxpool.New(ctx, db.url); err != nil {
		return nil, err
	}

	server := unprivileged(bin+"/postgres", "-D", home+"/data", "-h", "127.0.0.1", "-p", fmt.Sprint(port(address[0])), "-k", "")
	if db.server, err = launch.Start(exec.Command(server[0], server[1:]...), home+".log"); err != nil {
		db.pool.Close()
		return nil, err
	}

	err = wait.Poll(30*time.Second, "PostgreSQL", func() error {
		_, err := db.pool.Exec(ctx, `CREATE TABLE outbox (id bigserial PRIMARY KEY, created timestamptz DEFAULT now(), data bytea)`)
		return err
	})
	if err != nil {
		db.stop()
		return nil, err
	}
	return db, nil
}

// unprivileged returns a command line for a user other than root, as PostgreSQL requires.
func unprivileged(command ...string) []string {
	if os.Getuid() != 0 {
		return command
	}
	return append([]string{"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=QUIT"}, command...)
}

func (db *postgres) stop() {
	db.pool.Close()
	_ = db.server.Signal(syscall.SIGQUIT) // ends its children too
	<-db.server.Done()
	_ = os.RemoveAll(filepath.Join(db.dir, "postgres")) // or the next start reports it
}

// startWorker starts a worker process, which the caller kills. It empties the table first, so that no run pays for the dead
// rows of another worker.
func (db *postgres) startWorker(ctx context.Context, to endpoint, claim, batch int) (*launch.Process, route, error) {
	if _, err := db.pool.Exec(ctx, `TRUNCATE outbox`); err != nil {
		return nil, route{}, err
	}

	worker, err := startPeer(db.dir, "worker", "worker", db.url, to.url, to.caFile, fmt.Sprint(claim), fmt.Sprint(batch))
	return worker, route{send: db.insert, servers: []*launch.Process{db.server, worker}}, err
}

// withWorker runs a worker process during use.
func (db *postgres) withWorker(ctx context.Context, to endpoint, claim, batch int, use func(route) error) error {
	worker, path, err := db.startWorker(ctx, to, claim, batch)
	if err != nil {
		return err
	}
	defer worker.Kill()

	return db.withWorkerOutput(use(path))
}

// withWorkerOutput adds what the worker has printed to an error, because a worker that fails only shows as missing events.
func (db *postgres) withWorkerOutput(err error) error {
	if err == nil {
		return nil
	}
	log, _ := os.ReadFile(filepath.Join(db.dir, "worker.log"))
	return fmt.Errorf("%w; the worker's output: %q", err, log)
}

func (db *postgres) insert(ctx context.Context, events [][]byte) (err error) {
	if len(events) == 1 {
		_, err = db.pool.Exec(ctx, `INSERT INTO outbox (data) VALUES ($1)`, events[0])
	} else {
		_, err = db.pool.Exec(ctx, `INSERT INTO outbox (data) SELECT unnest($1::bytea[])`, events)
	}
	return err
}
