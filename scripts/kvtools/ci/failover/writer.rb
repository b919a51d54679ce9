# Does the same as writer.py with redis-rb.
#
# Usage: ruby writer.rb NAME primary|replica SENTINEL_ADDRESS…
require "redis"

EVERY_SECONDS = 0.005

name, role, *addresses = ARGV
sentinels = addresses.map { |address| address.split(":") }.map { |host, port| { host: host, port: Integer(port) } }
redis = Redis.new(url: "redis://mymaster", sentinels: sentinels, role: role == "replica" ? :slave : :master, id: name)
$stdout.sync = true
0.step do |number|
  begin
    if role == "replica"
      raise "wrong value" unless redis.get("greeting") == "hello"
    else
      redis.rpush("{06S}#{name}", number)
    end
    puts "ok #{number}"
  rescue StandardError => error
    puts "error #{number} #{error.class}: #{error.message}"
  end
  sleep EVERY_SECONDS
end
