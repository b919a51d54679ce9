<?php
// Does the same as writer.py with Predis or phpredis, whichever NAME begins with.
//
// Usage: php writer.php NAME primary|replica SENTINEL_ADDRESS…
declare(strict_types=1);

const EVERY_MICROSECONDS = 5000;

/** Predis sends reads to a replica until the first write. */
function predis(array $addresses): Predis\Client
{
    require_once 'Predis/Autoloader.php';
    Predis\Autoloader::register();
    $sentinels = array_map(fn (string $address) => "tcp://$address?timeout=1&read_write_timeout=1", $addresses);
    $options = ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => ['read_write_timeout' => 10]];
    return new Predis\Client($sentinels, $options);
}

/** phpredis only sends commands to a sentinel. The program has to try each one, and to connect. */
function phpredis(string $name, array $addresses): Redis
{
    foreach ($addresses as $address) {
        [$host, $port] = explode(':', $address);
        try {
            $primary = (new RedisSentinel($host, (int) $port, 1.0, null, 0, 1.0))->getMasterAddrByName('mymaster');
        } catch (RedisException) {
            continue;
        }
        if ($primary) {
            $redis = new Redis();
            $redis->connect($primary[0], (int) $primary[1], 1.0, null, 0, 10.0);
            $redis->client('setname', $name);
            return $redis;
        }
    }
    throw new RuntimeException('no sentinel names a primary');
}

[, $name, $role] = $argv;
$addresses = array_slice($argv, 3);
$redis = null;
for ($number = 0; ; $number++) {
    try {
        $isNew = $redis === null;
        $redis ??= str_starts_with($name, 'predis') ? predis($addresses) : phpredis($name, $addresses);
        if ($role === 'replica' ? $redis->get('greeting') !== 'hello' : !$redis->rpush('{06S}' . $name, $number)) {
            throw new RuntimeException('wrong reply');
        }
        if ($isNew && $redis instanceof Predis\Client) {
            $redis->getConnection()->getCurrent()->executeCommand(Predis\Command\RawCommand::create('CLIENT', 'SETNAME', $name));
        }
        echo "ok $number\n";
    } catch (Exception $error) {
        echo "error $number ", $error::class, ": {$error->getMessage()}\n";
        // The next request of a PHP program has a new client.
        $redis = null;
    }
    usleep(EVERY_MICROSECONDS);
}
