// Package testcluster runs real brokers for tests. The ALTAIR environment variable is the path of the broker binary,
// and defaults to the debug build in this repository.
package testcluster

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Timeout is the time after which a condition can no longer be expected, even on a busy machine.
const Timeout = 90 * time.Second

// Cluster is a set of broker processes on loopback ports. They stop when the test ends.
type Cluster struct {
	// URLs holds each broker's HTTP address. Broker IDs are the index plus one.
	URLs []string
	// GRPCAddresses holds the addresses for altair-cli.
	GRPCAddresses []string

	t         *testing.T
	dir       string
	arguments [][]string
	processes []*exec.Cmd
}

// Binary returns the path of the broker binary.
func Binary() string {
	_, source, _, _ := runtime.Caller(0)
	return cmp.Or(os.Getenv("ALTAIR"), filepath.Join(filepath.Dir(source), "../../../../target/debug/altair"))
}

// Start starts brokers with additional NAME=VALUE settings, and waits until all are ready.
func Start(t *testing.T, brokers int, settings ...string) *Cluster {
	t.Helper()
	c := &Cluster{t: t, dir: t.TempDir(), processes: make([]*exec.Cmd, brokers)}
	addresses := FreeAddresses(t, 4*brokers)
	peers := addresses[:brokers]
	c.GRPCAddresses = addresses[2*brokers : 3*brokers]
	// A short session lets a group replace the member on a killed broker quickly.
	settings = append([]string{
		"topics.default_partitions=3", "groups.session_timeout_ms=3s", "groups.heartbeat_interval_ms=300ms",
	}, settings...)
	for i := range brokers {
		id := strconv.Itoa(i + 1)
		arguments := []string{
			"serve", "--id", id, "--data-dir", filepath.Join(c.dir, id), "--peer-addr", peers[i],
			"--http-addr", addresses[brokers+i], "--grpc-addr", c.GRPCAddresses[i],
			"--set", "kafka.addr=" + addresses[3*brokers+i],
		}
		if brokers > 1 {
			arguments = append(arguments, "--seeds", strings.Join(peers, ","), "--bootstrap-expect", strconv.Itoa(brokers))
		}
		for _, setting := range settings {
			arguments = append(arguments, "--set", setting)
		}
		c.arguments = append(c.arguments, arguments)
		c.URLs = append(c.URLs, "http://"+addresses[brokers+i])
	}
	t.Cleanup(c.stop)
	for i := range brokers {
		c.spawn(i)
	}
	for i := range brokers {
		c.waitUntilReady(i)
	}
	return c
}

// Kill sends SIGKILL to the broker with this index.
func (c *Cluster) Kill(i int) {
	if process := c.processes[i]; process != nil {
		_ = process.Process.Kill()
		_ = process.Wait()
		c.processes[i] = nil
	}
}

// Pause suspends a broker, so that its connections stay open but silent. Kill ends it.
func (c *Cluster) Pause(i int) {
	if err := c.processes[i].Process.Signal(syscall.SIGSTOP); err != nil {
		c.t.Fatal(err)
	}
}

// Restart starts a killed broker on its data, and waits until it is ready.
func (c *Cluster) Restart(i int) {
	c.spawn(i)
	c.waitUntilReady(i)
}

func (c *Cluster) spawn(i int) {
	log, err := os.OpenFile(c.logPath(i), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		c.t.Fatal(err)
	}
	defer log.Close()
	process := exec.Command(Binary(), c.arguments[i]...)
	process.Stdout, process.Stderr = log, log
	if err := process.Start(); err != nil {
		c.t.Fatalf("build the broker, or set ALTAIR to its path: %v", err)
	}
	c.processes[i] = process
}

func (c *Cluster) waitUntilReady(i int) {
	client := &http.Client{Timeout: 5 * time.Second}
	WaitFor(c.t, "a broker to become ready", func() bool {
		response, err := client.Get(c.URLs[i] + "/health/ready")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	})
}

func (c *Cluster) stop() {
	for i := range c.processes {
		c.Kill(i)
		if log, err := os.ReadFile(c.logPath(i)); err == nil && c.t.Failed() {
			c.t.Logf("end of the log of broker %d:\n%s", i+1, log[max(len(log)-1500, 0):])
		}
	}
}

func (c *Cluster) logPath(i int) string { return filepath.Join(c.dir, fmt.Sprintf("%d.log", i+1)) }

// WaitFor polls a condition, and fails the test if it does not hold within the Timeout.
func WaitFor(t *testing.T, description string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(Timeout); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", description)
		}
	}
}

// Must fails the test if err is not nil.
func Must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
