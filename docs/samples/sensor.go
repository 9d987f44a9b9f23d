//go:build ignore

// A sensor that publishes a reading each second.
//
//	go run sensor.go [-url URL] [-n COUNT]
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

func main() {
	url := flag.String("url", "pulsar://localhost:6650", "broker URL")
	count := flag.Int("n", -1, "number of readings; negative means unlimited")
	flag.Parse()
	if err := sense(*url, *count); err != nil {
		log.Fatal(err)
	}
}

func sense(url string, count int) error {
	client, err := pulsar.NewClient(pulsar.ClientOptions{URL: url})
	if err != nil {
		return err
	}
	defer client.Close()
	// Disable the send timeout so that sends survive a broker restart. With topics.deduplication,
	// a fixed producer name lets the broker discard resent messages.
	producer, err := client.CreateProducer(pulsar.ProducerOptions{
		Topic:       "temperature",
		Name:        "boiler-go",
		SendTimeout: -1,
	})
	if err != nil {
		return err
	}
	for i := 0; i != count; i++ {
		reading := fmt.Sprintf(`{"celsius": %.1f}`, 60+2*rand.NormFloat64())
		_, err := producer.Send(context.Background(), &pulsar.ProducerMessage{Key: "boiler", Payload: []byte(reading)})
		if err != nil {
			return err
		}
		fmt.Println("on disk:", reading)
		time.Sleep(time.Second)
	}
	return nil
}
