// Does the same as writer.py with go-redis 5, which cannot read from replicas.
//
// Usage: writer NAME primary SENTINEL_ADDRESS…
package main

import (
	"fmt"
	"os"
	"time"

	"gopkg.in/redis.v5"
)

const every = 5 * time.Millisecond

func main() {
	name, addresses := os.Args[1], os.Args[3:]
	client := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: addresses, PoolSize: 1})
	for number := 0; ; number++ {
		_, err := client.Pipelined(func(pipeline *redis.Pipeline) error {
			// This version has no option that names each new connection.
			pipeline.ClientSetName(name)
			pipeline.RPush("{06S}"+name, number)
			return nil
		})
		if err == nil {
			fmt.Println("ok", number)
		} else {
			fmt.Println("error", number, err)
		}
		time.Sleep(every)
	}
}
