// Puts keys into etcd through its own Go client, for bench/lib/driver.ts, which describes the command "load".
// The argument is the leader's address, which saves the hop from a follower.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var counter atomic.Int64

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	check(err)
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		var change string
		var loops, ms, models, directories, fileBytes int64
		_, err := fmt.Sscanf(commands.Text(), "load %s %d %d %d %d %d", &change, &loops, &ms, &models, &directories, &fileBytes)
		check(err)
		content := strings.Repeat("x", int(fileBytes))
		load(loops, time.Duration(ms)*time.Millisecond, func(i int64) error {
			var key, value string
			if change == "alias" {
				key, value = fmt.Sprintf("/models/m%d@prod", i%models), fmt.Sprintf("/models/m%d/v%d", i%models, 1+i/models%2)
			} else {
				key, value = fmt.Sprintf("/files/d%d/f%d", i%directories, i), content
			}
			_, err := client.Put(context.Background(), key, value)
			return err
		})
	}
}

func load(loops int64, duration time.Duration, task func(i int64) error) {
	began := time.Now()
	latencies := make([][]time.Duration, loops)
	var group sync.WaitGroup
	for loop := range loops {
		group.Go(func() {
			for asked := time.Now(); asked.Sub(began) < duration; asked = time.Now() {
				check(task(counter.Add(1)))
				latencies[loop] = append(latencies[loop], time.Since(asked))
			}
		})
	}
	group.Wait()
	elapsed := time.Since(began)
	all := slices.Concat(latencies...)
	slices.Sort(all)
	fmt.Println(len(all), elapsed.Microseconds(), all[len(all)/2].Microseconds())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
