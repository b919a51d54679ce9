<?php
// A producer and a worker for Laravel's Redis queue.
//   php laravel_queue.php PORT delay COUNT BYTES    adds delayed jobs that are already due
//   php laravel_queue.php PORT work COUNT           runs jobs, and prints their numbers

require 'Illuminate/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Contracts\Queue\Job;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

// The approximate size of the fields that Laravel adds to a job's data.
const ENVELOPE_BYTES = 270;
// No reservation may expire during the test, because its job would run twice.
const RETRY_AFTER_SECONDS = 3600;

class PrintNumber
{
    public function fire(Job $job, array $data): void
    {
        echo $data['number'], "\n";
        $job->delete();
    }
}

function connect(int $port): RedisQueue
{
    $container = new Container();
    $redis = new RedisManager($container, 'phpredis', ['default' => ['host' => '127.0.0.1', 'port' => $port]]);

    $queue = new RedisQueue($redis, retryAfter: RETRY_AFTER_SECONDS);
    $queue->setContainer($container);
    return $queue;
}

function delay(RedisQueue $queue, int $count, int $bytes): void
{
    $body = str_repeat('x', $bytes - ENVELOPE_BYTES);

    // Without a pipeline, each job would wait for the disk.
    foreach (array_chunk(range(0, $count - 1), 500) as $numbers) {
        $queue->getConnection()->pipeline(function () use ($queue, $numbers, $body) {
            foreach ($numbers as $number) {
                $queue->later(-60, PrintNumber::class, ['number' => $number, 'body' => $body]);
            }
        });
    }
}

function work(RedisQueue $queue, int $count): void
{
    for ($done = 0; $done < $count; $done++) {
        $job = $queue->pop();

        // Laravel ignores the error of a script, and treats the queue as empty.
        $error = $queue->getConnection()->client()->getLastError();
        if ($error !== null || $job === null) {
            throw new RuntimeException("after $done jobs: " . ($error ?? 'the queue is empty'));
        }
        $job->fire();
    }
}

$queue = connect((int) $argv[1]);
match ($argv[2]) {
    'delay' => delay($queue, (int) $argv[3], (int) $argv[4]),
    'work' => work($queue, (int) $argv[3]),
};
