package altair_test

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"altair/clients/go/internal/testcluster"
)

func TestExamplesRun(t *testing.T) {
	dir, broker := t.TempDir(), testcluster.Start(t, 1).URLs[0]
	if output, err := exec.Command("go", "build", "-buildvcs=false", "-o", dir, "./examples/...").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	start := func(name string) (*exec.Cmd, *bufio.Scanner) {
		command := exec.CommandContext(testContext(t), filepath.Join(dir, name), "-addr", broker)
		command.Stderr = os.Stderr
		stdout, err := command.StdoutPipe()
		must(t, err)
		must(t, command.Start())
		return command, bufio.NewScanner(stdout)
	}

	orders, output := start("orders")
	waitForLine(t, output, `received "customer-7"`)
	consumer, output := start("consumer")
	waitForLine(t, output, "listening")
	publisher, _ := start("publisher")
	must(t, publisher.Wait())
	for range 10 {
		waitForLine(t, output, "received number")
	}
	for _, command := range []*exec.Cmd{orders, consumer} {
		must(t, command.Process.Signal(os.Interrupt))
		must(t, command.Wait())
	}
}

func waitForLine(t *testing.T, output *bufio.Scanner, text string) {
	t.Helper()
	for output.Scan() {
		if strings.Contains(output.Text(), text) {
			return
		}
	}
	t.Fatalf("the process did not print %q", text)
}
