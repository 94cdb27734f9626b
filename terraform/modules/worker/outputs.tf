output "user_data" {
  description = "The script that each worker runs at its first start."
  value       = module.machine.user_data
}
