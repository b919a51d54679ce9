# Runs Sidekiq while nodes are killed. Jobs are enqueued and run until standard input is closed. Then every
# job must have run, and none may remain. Usage: ruby sidekiq_survival.rb DATABASE PORT
require_relative "sidekiq_workers"

EVERY_SECONDS = 0.02
# Workers get the database, the port and the file that records completed jobs through the environment.
DATABASE, PORT = ENV["SURVIVAL"]&.split || ARGV
DONE = ENV.fetch("DONE", nil)
use_database(PORT, DATABASE)

class Survive
  include Sidekiq::Worker
  sidekiq_options queue: "survival", retry: 25

  def perform(number)
    File.write(DONE, "#{number}\n", mode: "a")
  end
end

def now
  Process.clock_gettime(Process::CLOCK_MONOTONIC)
end

# Enqueues jobs until standard input is closed. Returns their number, the highest latency, and the errors.
def produce
  ended = false
  Thread.new do
    $stdin.read
    ended = true
  end
  added = 0
  slowest = 0.0
  errors = Hash.new(0)
  until ended
    begun = now
    begin
      Survive.perform_async(added)
      added += 1
    rescue StandardError => e
      errors["#{e.class}: #{e.message}"[0, 80]] += 1
    end
    slowest = [slowest, now - begun].max
    sleep EVERY_SECONDS
  end
  [added, slowest, errors]
end

def left
  stats = Sidekiq::Stats.new
  { enqueued: stats.enqueued, scheduled: stats.scheduled_size, retried: stats.retry_size, dead: stats.dead_size }.select { |_, count| count.positive? }
end

def check(done)
  Survive.perform_async(-1)
  sleep 0.05 while File.empty?(done)
  puts "works"
  $stdout.flush
  added, slowest, errors = produce
  deadline = now + WITHIN_SECONDS
  loop do
    times = File.readlines(done).map(&:to_i).tally
    lost = (0...added).reject { |number| times[number] }
    stuck = left
    next sleep(0.1) unless (lost.empty? && stuck.empty?) || now > deadline

    twice = times.count { |_, count| count > 1 }
    puts "Sidekiq: #{added} jobs, #{twice} done more than once, the slowest added in #{(slowest * 1000).round} ms, errors #{errors}"
    raise "jobs were lost: #{lost}, or are stuck: #{stuck}" unless lost.empty? && stuck.empty?

    break
  end
end

if $PROGRAM_NAME == __FILE__
  Tempfile.create("done") do |done|
    environment = { "SURVIVAL" => "#{DATABASE} #{PORT}", "DONE" => done.path }
    with_workers(__FILE__, [environment], "-q", "survival", "-c", "3", "-t", "1") { check(done.path) }
  end
end
