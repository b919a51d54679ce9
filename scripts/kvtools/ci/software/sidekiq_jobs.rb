# Tests Sidekiq with immediate, delayed and retried jobs. Each runs once. Usage: ruby sidekiq_jobs.rb PORT…
require_relative "sidekiq_workers"

JOBS = 100
DELAY_SECONDS = 1
# Workers get the ports and their own index through the environment.
PORTS = (ENV["QUEUE_PORTS"]&.split || ARGV).map(&:to_i)
PLACE = ENV.fetch("PLACE", "0").to_i
use_database(PORTS[PLACE % PORTS.size], 6)

class Add
  include Sidekiq::Worker
  sidekiq_options queue: "jobs", retry: 5

  def perform(number)
    Sidekiq.redis { |redis| redis.rpush("done", number) }
  end
end

class SucceedAtSecondTry
  include Sidekiq::Worker
  sidekiq_options queue: "urgent", retry: 5

  def perform(name)
    tries = Sidekiq.redis { |redis| redis.incr(name) }
    raise "failed at try #{tries}" if tries < 2
  end
end

def wait_for(what)
  deadline = Process.clock_gettime(Process::CLOCK_MONOTONIC) + WITHIN_SECONDS
  until yield
    raise "not within #{WITHIN_SECONDS} s: #{what}" if Process.clock_gettime(Process::CLOCK_MONOTONIC) > deadline
    sleep 0.02
  end
end

def done
  Sidekiq.redis { |redis| redis.lrange("done", 0, -1) }.map(&:to_i)
end

def check
  (0...JOBS / 2).each { |number| Add.perform_async(number) }
  Sidekiq::Client.push_bulk("class" => Add, "args" => (JOBS / 2...JOBS).map { |number| [number] })
  SucceedAtSecondTry.perform_async("tries")
  wait_for("the failed job is scheduled for a retry") { Sidekiq::RetrySet.new.size == 1 }
  Sidekiq::RetrySet.new.retry_all
  begun = Time.now
  Add.perform_in(DELAY_SECONDS, JOBS)
  wait_for("all jobs are done") { done.size > JOBS && Sidekiq::Stats.new.processed >= JOBS + 3 }
  raise "a job ran too early" if Time.now - begun < DELAY_SECONDS
  # Every job ran exactly once.
  raise "unexpected completed jobs: #{done.sort}" unless done.sort == (0..JOBS).to_a
  stats = Sidekiq::Stats.new
  left = [stats.enqueued, stats.scheduled_size, stats.retry_size, stats.dead_size]
  raise "jobs are left: #{left}" unless left.all?(&:zero?)
  raise "expected one failure, got #{stats.failed}" unless stats.failed == 1
end

if $PROGRAM_NAME == __FILE__
  environments = PORTS.first(2).each_index.map { |place| { "QUEUE_PORTS" => PORTS.join(" "), "PLACE" => place.to_s } }
  with_workers(__FILE__, environments, "-q", "urgent", "-q", "jobs", "-c", "5") { check }
end
