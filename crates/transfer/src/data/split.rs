//! Divides work into parts of bounded size.

/// Splits items into parts that are smaller than `bytes_max`, or have one item.
pub(crate) fn split_by_size<T>(items: Vec<T>, size: impl Fn(&T) -> u64, bytes_max: u64) -> Vec<Vec<T>> {
    let mut parts = Vec::<Vec<T>>::new();
    let mut bytes = 0;
    for item in items {
        bytes += size(&item);
        match parts.last_mut() {
            Some(part) if bytes < bytes_max => part.push(item),
            _ => {
                bytes = size(&item);
                parts.push(vec![item]);
            }
        }
    }
    parts
}
